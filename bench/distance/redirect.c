// A preloaded library that sends a node's connections to its peers through the delaying proxies.
// A node forwards HTTP requests to the address on which the leader listens, so no setting can do that.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int descriptor, const struct sockaddr *address, socklen_t size) {
    if (address->sa_family != AF_INET) return syscall(SYS_connect, descriptor, address, size);
    struct sockaddr_in target = *(const struct sockaddr_in *)address;
    target.sin_port = htons(ntohs(target.sin_port) + atoi(getenv("PROXY_OFFSET")));
    return syscall(SYS_connect, descriptor, &target, sizeof target);
}
