// A capture that is made of DPDK's parts: its driver for AF_XDP receives, and its library rte_pcapng writes, as in dpdk-dumpcap.
// That program would need a second process and a second CPU. Usage: dpdk FILE EAL_OPTION...
#define ALLOW_EXPERIMENTAL_API
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>

#include <rte_cycles.h>
#include <rte_ethdev.h>
#include <rte_pcapng.h>
#include <rte_version.h>

enum {
    // Each burst is one call of writev, so a long one is best for DPDK.
    BURST_FRAMES = 256,
    RING_FRAMES = 32768,
    // The driver keeps a buffer for each entry of the fill ring, which is larger than the receive ring.
    POOL_FRAMES = 3 * RING_FRAMES,
    SNAP_BYTES = RTE_MBUF_DEFAULT_DATAROOM,
};

static volatile sig_atomic_t is_running = true;

static void stop(__rte_unused int signal_number) { is_running = false; }

static void require(bool holds, const char *call) {
    if (!holds) rte_exit(EXIT_FAILURE, "%s has failed: %s\n", call, rte_strerror(rte_errno));
}

static struct rte_mempool *new_pool(unsigned frames, uint16_t bytes) {
    static unsigned pools;
    char name[RTE_MEMPOOL_NAMESIZE];
    snprintf(name, sizeof name, "pool %u", pools++);
    struct rte_mempool *pool = rte_pktmbuf_pool_create(name, frames, RTE_MEMPOOL_CACHE_MAX_SIZE, 0, bytes, SOCKET_ID_ANY);
    require(pool, "rte_pktmbuf_pool_create");
    return pool;
}

static void start_port(uint16_t port) {
    static const struct rte_eth_conf defaults;
    struct rte_mempool *buffers = new_pool(POOL_FRAMES, RTE_MBUF_DEFAULT_BUF_SIZE);
    require(rte_eth_dev_configure(port, 1, 1, &defaults) == 0, "rte_eth_dev_configure");
    require(rte_eth_rx_queue_setup(port, 0, RING_FRAMES, rte_socket_id(), NULL, buffers) == 0, "rte_eth_rx_queue_setup");
    // The driver has only pairs of queues.
    require(rte_eth_tx_queue_setup(port, 0, 0, rte_socket_id(), NULL) == 0, "rte_eth_tx_queue_setup");
    require(rte_eth_dev_start(port) == 0, "rte_eth_dev_start");
}

static void write_burst(uint16_t port, struct rte_mempool *pool, rte_pcapng_t *file) {
    struct rte_mbuf *received[BURST_FRAMES];
    struct rte_mbuf *blocks[BURST_FRAMES];
    uint16_t count = rte_eth_rx_burst(port, 0, received, BURST_FRAMES);
    if (count == 0) return;
    uint64_t cycles = rte_get_tsc_cycles();
    for (uint16_t index = 0; index < count; index++) {
        blocks[index] = rte_pcapng_copy(port, 0, received[index], pool, SNAP_BYTES, cycles, RTE_PCAPNG_DIRECTION_IN);
        require(blocks[index], "rte_pcapng_copy");
    }
    require(rte_pcapng_write_packets(file, blocks, count) >= 0, "rte_pcapng_write_packets");
    rte_pktmbuf_free_bulk(blocks, count);
    rte_pktmbuf_free_bulk(received, count);
}

int main(int count, char **words) {
    require(count > 1, "reading the arguments");
    int descriptor = creat(words[1], 0644);
    require(descriptor >= 0, "creat");
    require(rte_eal_init(count - 1, words + 1) >= 0, "rte_eal_init");
    uint16_t ports = rte_eth_dev_count_avail();
    require(ports > 0, "finding a port");
    for (uint16_t port = 0; port < ports; port++) start_port(port);
    struct rte_mempool *pool = new_pool(8 * BURST_FRAMES, rte_pcapng_mbuf_size(SNAP_BYTES));
    rte_pcapng_t *file = rte_pcapng_fdopen(descriptor, NULL, NULL, rte_version(), NULL);
    require(file, "rte_pcapng_fdopen");
    signal(SIGINT, stop);
    fprintf(stderr, "listening on %u ports\n", ports);
    for (uint16_t port = 0; is_running; port = (port + 1) % ports) write_burst(port, pool, file);
    rte_pcapng_close(file);
    return 0;
}
