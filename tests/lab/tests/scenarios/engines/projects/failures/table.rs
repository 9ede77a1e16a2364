//! The failures, each with its repair.

use Action::{Isolate, Reconnect, Run, StartDocker, StopDocker};

#[derive(Clone, Copy)]
pub(super) enum Action {
    /// A command on h1.
    Run(&'static str),
    Isolate,
    Reconnect,
    StopDocker,
    StartDocker,
}

pub(crate) struct Failure {
    pub(super) name: &'static str,
    pub(super) cause: &'static [Action],
    pub(super) repair: &'static [Action],
    pub(super) service: &'static str,
    /// Of the warning.
    pub(super) code: &'static str,
    pub(super) says: &'static str,
    /// The views that have other words for the cause.
    pub(super) otherwise: &'static [(&'static str, &'static str)],
    /// The views that don't apply.
    pub(super) not_in: &'static [&'static str],
}

const DB: Failure = Failure {
    name: "",
    cause: &[],
    repair: &[Run("docker start shop-db-1")],
    service: "shop/db",
    code: "service-down",
    says: "",
    otherwise: &[],
    not_in: &[],
};
const API: Failure = Failure {
    repair: &[Run("mode fine shop-api-1; docker restart shop-api-1")],
    service: "shop/api",
    ..DB
};
const WEB: Failure = Failure {
    repair: &[Run("weft compose up -d web")],
    service: "shop/web",
    code: "service-degraded",
    ..DB
};

pub(crate) const FAILURES: [Failure; 20] = [
    Failure {
        name: "stopped",
        cause: &[Run("weft compose stop db")],
        code: "service-stopped",
        says: "it was stopped",
        otherwise: &[(
            "status",
            "which affects shop/web; shop-db-1 on h1: it was stopped (since 20",
        )],
        ..DB
    },
    Failure {
        name: "killed",
        cause: &[Run("docker kill shop-db-1")],
        says: "it was killed",
        ..DB
    },
    Failure {
        name: "exit with an error",
        cause: &[Run("docker exec -d shop-db-1 kill -USR1 1")],
        says: "it exited with status 1",
        ..DB
    },
    Failure {
        name: "exit of a server without an error",
        cause: &[Run("docker exec -d shop-db-1 kill -USR2 1")],
        says: "it exited with status 0",
        ..DB
    },
    Failure {
        name: "paused",
        cause: &[Run("docker pause shop-db-1")],
        repair: &[Run("docker unpause shop-db-1")],
        says: "it is paused",
        ..DB
    },
    Failure {
        name: "unhealthy",
        cause: &[Run("docker exec shop-db-1 touch /sick")],
        repair: &[Run("docker exec shop-db-1 rm /sick")],
        says: "its health check fails",
        ..DB
    },
    Failure {
        name: "frozen",
        cause: &[Run("docker exec shop-db-1 killall -STOP lab-tool")],
        repair: &[Run("docker exec shop-db-1 killall -CONT lab-tool")],
        says: "does not accept its connections",
        ..DB
    },
    Failure {
        name: "removed",
        cause: &[Run("docker rm -f shop-db-1")],
        repair: &[Run("weft compose up -d db")],
        code: "service-stopped",
        says: "it was removed",
        ..DB
    },
    Failure {
        name: "no program",
        cause: &[Run(
            "docker stop shop-db-1; touch sh; docker cp sh shop-db-1:/bin/; ! docker start shop-db-1",
        )],
        repair: &[Run("weft compose up -d --force-recreate db")],
        says: "Docker could not start it",
        ..DB
    },
    Failure {
        name: "crash loop",
        cause: &[Run("mode crash shop-api-1; docker restart shop-api-1")],
        code: "crash-loop",
        says: "it exits again and again, last with status 3",
        ..API
    },
    Failure {
        name: "other port",
        cause: &[Run("mode port shop-api-1; docker restart shop-api-1")],
        says: "nothing listens on port 80",
        otherwise: &[("why", "no program listens on port 80/tcp, only on 81")],
        ..API
    },
    Failure {
        name: "only loopback",
        cause: &[Run("mode loopback shop-api-1; docker restart shop-api-1")],
        says: "nothing listens on port 80",
        otherwise: &[("why", "listens only on 127.0.0.1:80")],
        ..API
    },
    Failure {
        name: "one replica killed",
        cause: &[Run("docker kill shop-web-1")],
        says: "it was killed",
        otherwise: &[(
            "status",
            "shop/web serves with 1 of 2 containers; shop-web-1 on h1",
        )],
        ..WEB
    },
    Failure {
        name: "one replica removed",
        cause: &[Run("docker rm -f shop-web-1")],
        says: "it was removed",
        ..WEB
    },
    Failure {
        name: "one host missed an update",
        cause: &[Run("RELEASE=2 weft compose up -d web")],
        code: "replica-outdated",
        says: "outdated",
        otherwise: &[("page", "runs an earlier version on h2 than on h1")],
        not_in: &["why"],
        ..WEB
    },
    Failure {
        name: "failed job",
        cause: &[Run(
            "mode crash shop-migrate-1; docker start shop-migrate-1",
        )],
        repair: &[Run("mode fine shop-migrate-1; docker start shop-migrate-1")],
        service: "shop/migrate",
        says: "it exited with status 1",
        not_in: &["why"],
        ..DB
    },
    Failure {
        name: "crash loop outside of Compose",
        cause: &[Run(
            "docker run -d --name cache --network weft --restart always lab sh -c 'test -e /mode || exit 3; exec lab-tool serve --name cache'",
        )],
        repair: &[Run("mode fine cache; docker restart -t 0 cache")],
        service: "cache",
        code: "crash-loop",
        says: "it exits again and again",
        not_in: &["ps", "why"],
        ..DB
    },
    Failure {
        name: "service with another port",
        cause: &[Run(
            "docker run -d --name files --network weft lab lab-tool serve --name files --port 81; weft service create files --port 80",
        )],
        repair: &[Run("weft service update files --port 80:81")],
        service: "files",
        says: "nothing listens on port 80",
        otherwise: &[("why", "no program listens on port 80/tcp, only on 81")],
        not_in: &["ps"],
        ..DB
    },
    Failure {
        name: "host down",
        cause: &[Isolate],
        repair: &[Reconnect],
        says: "its host is down",
        otherwise: &[
            ("status", "have no other copy"),
            ("why", "h1 is unreachable"),
            ("page", "is down"),
        ],
        ..DB
    },
    Failure {
        name: "Docker restarted without a policy",
        cause: &[StopDocker, StartDocker],
        repair: &[Run("docker start files; weft compose start db web")],
        says: "it ended with Docker or its host",
        ..DB
    },
];
