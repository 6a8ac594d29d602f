// Prints the messages of a store in sequence order. It ends with 3 at the first loss. CMakeLists.txt builds it.
//
//     ./read_store /var/lib/sluice/deep
#include <iostream>

#include <sluice.hpp>

int main(int count, char **words) try {
    if (count != 2) {
        std::cerr << "usage: read_store DIR\n";
        return 2;
    }
    // Without a ring, it stops at the end of the store.
    sluice::History store("", words[1]);
    sluice_message message;
    while (store.read(message) == SLUICE_RECORD) {
        if (message.kind == SLUICE_GAP) {
            std::cerr << "missing: " << message.sequence << " to " << message.last << '\n';
            return 3;
        }
        if (message.kind == SLUICE_MESSAGE)
            std::cout << message.stream << ' ' << message.sequence << ' ' << message.bytes << '\n';
    }
    if (!store.warning().empty()) std::cerr << store.warning() << '\n';
    return 0;
} catch (const sluice::Error &error) {
    std::cerr << error.what() << '\n';
    return error.code == SLUICE_E_DAMAGED ? 3 : 1;
}
