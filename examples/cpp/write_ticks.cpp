// Publishes ticks in a ring. CMakeLists.txt builds it.
//
//     ./write_ticks /dev/shm/ticks 1000
//     sluice ring tail /dev/shm/ticks --from oldest
#include <iostream>

#include <sluice.hpp>

struct Tick {
    std::uint64_t number;
    double price;
    std::uint32_t size, flags;
};

int main(int count, char **words) try {
    if (count != 3) {
        std::cerr << "usage: write_ticks RING COUNT\n";
        return 2;
    }
    sluice_writer_options options{};
    options.type_name = "Tick";
    options.keep = 1;
    sluice::Writer<Tick> ticks(words[1], options);
    for (std::uint64_t number = 1, last = std::stoull(words[2]); number <= last; number++)
        ticks.write(Tick{number, 100.0 + static_cast<double>(number % 100) / 100.0, 100, 0});
    return 0;
} catch (const std::exception &error) {
    std::cerr << error.what() << '\n';
    return 1;
}
