//! Redis with Sentinel: a replica takes over when the master fails, and clients ask for the
//! master's name.

use super::{App, Gaps, Server, Site};

const REDIS: App = App {
    servers: &[
        Server {
            name: "redis",
            // A master that comes back learns from the sentinels that it is one no more.
            command: "if [ ! -e redis.conf ]; then
                        printf '%s\\n' 'bind * -::*' 'protected-mode no' \"dir $PWD\" \"replica-announce-ip redis-$n\" >redis.conf
                        [ $n = 3 ] || echo 'replicaof redis-3 6379' >>redis.conf
                      fi
                      exec redis-server redis.conf",
        },
        Server {
            name: "sentinel",
            command: "if [ ! -e sentinel.conf ]; then
                        printf '%s\\n' 'bind * -::*' 'protected-mode no' \"dir $PWD\" 'sentinel resolve-hostnames yes' \
                          'sentinel announce-hostnames yes' \"sentinel announce-ip sentinel-$n\" \
                          'sentinel monitor main redis-3 6379 2' 'sentinel down-after-milliseconds main 2000' \
                          'sentinel failover-timeout main 10000' >sentinel.conf
                      fi
                      until getent hosts redis-3; do sleep 0.1; done
                      exec redis-sentinel sentinel.conf",
        },
    ],
    request: "for n in 1 2 3; do
                master=$(timeout 1 redis-cli -h sentinel-$n -p 26379 --raw sentinel get-master-addr-by-name main | head -n 1)
                [ -z \"$master\" ] || break
              done
              timeout 1 redis-cli -h \"$master\" set asked \"$(date)\" | grep -x OK",
    longest_gaps: Gaps {
        weft_restarts: 2,
        containers_restart: 8,
        split: 15,
        host_dies: 15,
    },
};

#[test]
fn redis_accepts_writes_while_containers_and_hosts_fail() {
    Site::start("redis", &REDIS).endures();
}
