// Prints the messages of a feed from its past into the live stream, until the producer stops. Started again with the
// same CURSOR, it continues there. It reads on after damage, and then ends with 3. CMakeLists.txt builds it.
//
//     ./read_history /dev/shm/deep /var/lib/sluice/deep deep.cursor
#include <csignal>
#include <iostream>

#include <sluice.hpp>

static volatile std::sig_atomic_t stops;

int main(int count, char **words) try {
    if (count != 4) {
        std::cerr << "usage: read_history RING STORE CURSOR\n";
        return 2;
    }
    sluice::HistoryOptions options;
    options.cursor = words[3];
    options.on_damage = sluice::OnDamage::Skip;
    sluice::History feed(words[1], words[2], SLUICE_OLDEST, options);
    if (!feed.warning().empty()) std::cerr << feed.warning() << '\n';
    sluice_message message;

    // A strategy would read on after SLUICE_STOPPED, which a restart usually gives first.
    std::signal(SIGTERM, [](int) { stops = 1; });
    int got;
    while (!stops && (got = feed.read(message, std::chrono::milliseconds(100))) != SLUICE_STOPPED) {
        if (got != SLUICE_RECORD) continue;
        if (message.kind == SLUICE_MESSAGE)
            std::cout << message.stream << ' ' << message.sequence << ' ' << message.bytes << '\n';
        if (message.kind == SLUICE_GAP) std::cerr << "missing: " << message.sequence << " to " << message.last << '\n';
    }
    return feed.damage() > 0 ? 3 : 0;
} catch (const sluice::Error &error) {
    std::cerr << error.what() << '\n';
    return 1;
}
