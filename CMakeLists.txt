# For FetchContent and add_subdirectory: the readers that need no library. docs/c.md describes the package with the library.
cmake_minimum_required(VERSION 3.16)
project(sluice NONE)

add_library(sluice_headers INTERFACE)
add_library(sluice::headers ALIAS sluice_headers)
target_include_directories(sluice_headers INTERFACE include)
