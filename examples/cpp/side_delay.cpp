// Prints which side of a published feed was first, and how long messages took from the publisher to the capture.
//
//     c++ -std=c++17 -O2 -Iinclude examples/cpp/side_delay.cpp -o side_delay
//     ./side_delay /dev/shm/deep
#include <algorithm>
#include <csignal>
#include <iostream>
#include <map>
#include <vector>

#include <sluice.hpp>

static volatile std::sig_atomic_t stops;

int main(int count, char **words) try {
    if (count != 2) {
        std::cerr << "usage: side_delay RING\n";
        return 2;
    }
    sluice::Feed feed(words[1]);
    sluice_message message;
    std::map<char, std::vector<std::int64_t>> delays;

    // A strategy would read on after SLUICE_STOPPED, which a restart usually gives first.
    std::signal(SIGTERM, [](int) { stops = 1; });
    int got;
    while (!stops && (got = feed.read(message, std::chrono::milliseconds(100))) != SLUICE_STOPPED) {
        if (got != SLUICE_RECORD || message.kind != SLUICE_MESSAGE) continue;
        auto &side = delays[static_cast<char>('A' + message.side)];
        side.push_back(message.send_ns == SLUICE_NO_TIME ? 0 : message.capture_ns - message.send_ns);
    }
    for (auto &[side, times] : delays) {
        std::sort(times.begin(), times.end());
        std::cout << "side " << side << ": first for " << times.size() << " messages, median delay "
                  << times[times.size() / 2] << " ns\n";
    }
    return 0;
} catch (const sluice::Error &error) {
    std::cerr << error.what() << '\n';
    return 1;
}
