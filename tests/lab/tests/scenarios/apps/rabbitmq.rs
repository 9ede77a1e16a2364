//! RabbitMQ: three brokers that mirror a queue.

use super::{App, Gaps, Server, Site};

const RABBITMQ: App = App {
    servers: &[Server {
        name: "rabbit",
        command: "export HOME=$PWD RABBITMQ_NODENAME=rabbit@rabbit-$n RABBITMQ_MNESIA_BASE=$PWD RABBITMQ_LOG_BASE=$PWD \
                    RABBITMQ_CONFIG_FILE=$PWD/rabbitmq.conf RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins \
                    RABBITMQ_PID_FILE=$PWD/pid
                  printf shared >cookie && install -m 400 cookie .erlang.cookie
                  cat >rabbitmq.conf <<EOF
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = rabbit@rabbit-1
cluster_formation.classic_config.nodes.2 = rabbit@rabbit-2
cluster_formation.classic_config.nodes.3 = rabbit@rabbit-3
cluster_partition_handling = pause_minority
net_ticktime = 10
loopback_users = none
load_definitions = $PWD/definitions.json
EOF
                  cat >definitions.json <<EOF
{\"vhosts\": [{\"name\": \"/\"}],
 \"users\": [{\"name\": \"guest\", \"password\": \"guest\", \"tags\": [\"administrator\"]}],
 \"permissions\": [{\"user\": \"guest\", \"vhost\": \"/\", \"configure\": \".*\", \"write\": \".*\", \"read\": \".*\"}],
 \"policies\": [{\"vhost\": \"/\", \"name\": \"mirrored\", \"pattern\": \".*\", \"definition\": {\"ha-mode\": \"all\"}}],
 \"queues\": [{\"name\": \"jobs\", \"vhost\": \"/\", \"durable\": true, \"auto_delete\": false, \"arguments\": {}}]}
EOF
                  exec /usr/lib/rabbitmq/bin/rabbitmq-server",
    }],
    request: "for n in 1 2 3; do
                broker=\"--server rabbit-$n\"
                timeout 1 amqp-publish $broker --routing-key jobs --body \"$(date)\" && timeout 1 amqp-get $broker --queue jobs && exit
              done
              exit 1",
    longest_gaps: Gaps {
        weft_restarts: 2,
        containers_restart: 10,
        split: 20,
        host_dies: 15,
    },
};

/// Each broker passes a message to a new queue of the first one. After a split, the isolated broker
/// restarts, so the cluster doesn't survive a second fault before this works.
const ONE_CLUSTER: &str = "queue=check-$(date +%s%N)
    amqp-declare-queue --server rabbit-1 --queue $queue
    for n in 1 2 3; do
      amqp-publish --server rabbit-$n --routing-key $queue --body $n
      until amqp-get --server rabbit-1 --queue $queue; do sleep 0.1; done
    done
    amqp-delete-queue --server rabbit-1 --queue $queue";

#[test]
fn rabbitmq_passes_messages_while_containers_and_hosts_fail() {
    let mut site = Site::start("rabbitmq", &RABBITMQ);
    site.recovered = Some(ONE_CLUSTER);
    site.endures();
}
