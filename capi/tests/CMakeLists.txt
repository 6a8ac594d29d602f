# The C++ examples and the test of the classes, with all three targets of the package. cargo xtask library builds them.
cmake_minimum_required(VERSION 3.16)
project(sluice_tests CXX)

add_compile_options(-Wall -Wextra -Wpedantic -Werror)
# Else the compiler shows no warnings of the package's headers.
set(CMAKE_NO_SYSTEM_FROM_IMPORTED ON)

find_package(sluice REQUIRED)
add_subdirectory(../../examples/cpp examples)

add_executable(check_classes check_classes.cpp)
target_link_libraries(check_classes PRIVATE sluice::static)
