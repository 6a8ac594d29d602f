// Prints the messages of a store. It ends with 3 at the first damage. CMakeLists.txt builds it.
//
//     ./read_store /var/lib/sluice/deep
#include <iostream>

#include <sluice.hpp>

int main(int count, char **words) try {
    if (count != 2) {
        std::cerr << "usage: read_store DIR\n";
        return 2;
    }
    sluice::Store store(words[1]);
    sluice_message message;
    while (store.read(message))
        if (message.kind == SLUICE_MESSAGE)
            std::cout << message.stream << ' ' << message.sequence << ' ' << message.bytes << '\n';
    return 0;
} catch (const sluice::Error &error) {
    std::cerr << error.what() << '\n';
    return error.code == SLUICE_E_DAMAGED ? 3 : 1;
}
