# Builds the C++ examples. It needs the package sluice-dev.
#
#     cmake -S examples/cpp -B build && cmake --build build
cmake_minimum_required(VERSION 3.16)
project(sluice_examples CXX)

find_package(sluice 0.2 REQUIRED)

foreach(name read_history read_store write_ticks)
  add_executable(${name} ${name}.cpp)
  target_link_libraries(${name} PRIVATE sluice::sluice)
endforeach()

add_executable(side_delay side_delay.cpp)
target_link_libraries(side_delay PRIVATE sluice::headers)
