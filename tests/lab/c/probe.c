// Observes a network with whatever C library this was built with. Each argument is a question. All are asked at once, and
// each gets a line with the question, a tab, and the words of the answer.
//
//   name:NAME         the servers at port 80 of its IPv4 addresses
//   name6:NAME        whether it has an IPv6 address
//   reverse:IP        its name
//   local:IP          whether it is in the subnet of an interface
//   tcp:PORT:HOST     the server there, and the same with udp
//   broadcast:        the servers at port 80 of the interfaces' subnets
#include <arpa/inet.h>
#include <ifaddrs.h>
#include <netdb.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

static char line[4096];

static void say(const char *word) {
    size_t used = strlen(line);
    snprintf(line + used, sizeof line - used, "%.*s ", (int)strcspn(word, " \n"), word);
}

static void finish(int signal) {
    (void)signal;
    size_t used = strlen(line);
    line[used] = '\n';
    _exit(write(1, line, used + 1) < 0);
}

// Returns the time limit of one step. With PATIENT in the environment, it outlasts the stalls of a busy machine.
static int seconds(void) { return getenv("PATIENT") ? 5 : 1; }

// Returns the number of answers.
static int ask(const struct sockaddr *to, socklen_t length, int type, int is_broadcast) {
    struct timeval limit = {.tv_sec = seconds()};
    int fd = socket(to->sa_family, type, 0);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit);
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
    setsockopt(fd, SOL_SOCKET, SO_BROADCAST, &is_broadcast, sizeof is_broadcast);
    if (is_broadcast ? sendto(fd, "?\n", 2, 0, to, length) < 0 : connect(fd, to, length) || send(fd, "?\n", 2, MSG_NOSIGNAL) < 0)
        return 0;

    int count = 0;
    char answer[256] = {0};
    while ((is_broadcast || !count) && recv(fd, answer, sizeof answer - 1, 0) > 0) {
        say(answer);
        count++;
    }
    return count;
}

static struct addrinfo *look_up(const char *host, const char *port, int family, int type) {
    struct addrinfo hints = {.ai_family = family, .ai_socktype = type};
    struct addrinfo *list;
    return getaddrinfo(host, port, &hints, &list) ? NULL : list;
}

static in_addr_t ipv4(const struct sockaddr *address) { return ((const struct sockaddr_in *)address)->sin_addr.s_addr; }

static void ask_interfaces(const char *kind, const char *subject) {
    struct ifaddrs *all = NULL;
    getifaddrs(&all);
    for (struct ifaddrs *one = all; one; one = one->ifa_next) {
        if (!one->ifa_addr || one->ifa_addr->sa_family != AF_INET || !strcmp(one->ifa_name, "lo"))
            continue;
        in_addr_t own = ipv4(one->ifa_addr);
        in_addr_t mask = ipv4(one->ifa_netmask);
        struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons(80), .sin_addr = {own | ~mask}};
        if (!strcmp(kind, "broadcast")) {
            ask((struct sockaddr *)&to, sizeof to, SOCK_DGRAM, 1);
            return;
        }
        if ((inet_addr(subject) & mask) == (own & mask)) {
            say("yes");
            return;
        }
    }
}

static void answer(const char *kind, char *subject) {
    if (!strcmp(kind, "name")) {
        for (struct addrinfo *at = look_up(subject, "80", AF_INET, SOCK_STREAM); at; at = at->ai_next)
            if (!ask(at->ai_addr, at->ai_addrlen, SOCK_STREAM, 0))
                say("silent");
    } else if (!strcmp(kind, "name6")) {
        if (look_up(subject, "80", AF_INET6, SOCK_STREAM))
            say("yes");
    } else if (!strcmp(kind, "reverse")) {
        struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {inet_addr(subject)}};
        char name[256];
        if (!getnameinfo((struct sockaddr *)&address, sizeof address, name, sizeof name, NULL, 0, NI_NAMEREQD))
            say(name);
    } else if (!strcmp(kind, "tcp") || !strcmp(kind, "udp")) {
        const char *port = strsep(&subject, ":");
        int type = strcmp(kind, "tcp") ? SOCK_DGRAM : SOCK_STREAM;
        struct addrinfo *at = look_up(subject, port, AF_UNSPEC, type);
        if (at)
            ask(at->ai_addr, at->ai_addrlen, type, 0);
    } else {
        ask_interfaces(kind, subject);
    }
}

int main(int argc, char **argv) {
    for (int nth = 1; nth < argc; nth++) {
        if (fork())
            continue;
        snprintf(line, sizeof line, "%s\t", argv[nth]);
        signal(SIGALRM, finish);
        alarm(3 * seconds());
        const char *kind = strsep(&argv[nth], ":");
        answer(kind, argv[nth]);
        finish(0);
    }
    while (wait(NULL) > 0) {
    }
    return 0;
}
