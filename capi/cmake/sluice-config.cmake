# find_package(sluice) gives three targets:
#
#   sluice::sluice   the headers and the shared library
#   sluice::static   the headers and the static library
#   sluice::headers  only the headers: enough to read rings and published feeds

if(TARGET sluice::sluice)
  return()
endif()

# This file is in PREFIX/lib/ARCHITECTURE/cmake/sluice. CMake may have found it through the link /lib.
get_filename_component(_sluice_libraries "${CMAKE_CURRENT_LIST_DIR}" REALPATH)
get_filename_component(_sluice_libraries "${_sluice_libraries}/../.." ABSOLUTE)
get_filename_component(_sluice_headers "${_sluice_libraries}/../../include" ABSOLUTE)

add_library(sluice::headers INTERFACE IMPORTED)
set_target_properties(sluice::headers PROPERTIES INTERFACE_INCLUDE_DIRECTORIES "${_sluice_headers}")
get_property(_sluice_languages GLOBAL PROPERTY ENABLED_LANGUAGES)
if("CXX" IN_LIST _sluice_languages)
  set_target_properties(sluice::headers PROPERTIES INTERFACE_COMPILE_FEATURES cxx_std_17)
endif()

add_library(sluice::sluice SHARED IMPORTED)
set_target_properties(sluice::sluice PROPERTIES
  IMPORTED_LOCATION "${_sluice_libraries}/libsluice.so.0"
  IMPORTED_SONAME libsluice.so.0
  INTERFACE_LINK_LIBRARIES sluice::headers)

add_library(sluice::static STATIC IMPORTED)
set_target_properties(sluice::static PROPERTIES
  IMPORTED_LOCATION "${_sluice_libraries}/libsluice.a"
  INTERFACE_LINK_LIBRARIES "sluice::headers;gcc_s;util;rt;pthread;m;dl")

unset(_sluice_libraries)
unset(_sluice_headers)
unset(_sluice_languages)
