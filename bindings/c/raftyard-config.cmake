# find_package(raftyard) defines raftyard::raftyard, the shared library, and raftyard::static. Both have the C and C++ headers.
if(TARGET raftyard::raftyard)
    return()
endif()
get_filename_component(_raftyard_prefix "${CMAKE_CURRENT_LIST_DIR}/../../.." ABSOLUTE)

add_library(raftyard::raftyard SHARED IMPORTED)
set_target_properties(raftyard::raftyard PROPERTIES
    IMPORTED_LOCATION "${_raftyard_prefix}/lib/libraftyard.so.1"
    IMPORTED_SONAME libraftyard.so.1)
add_library(raftyard::static STATIC IMPORTED)
set_target_properties(raftyard::static PROPERTIES IMPORTED_LOCATION "${_raftyard_prefix}/lib/libraftyard.a")
set_target_properties(raftyard::raftyard raftyard::static PROPERTIES
    INTERFACE_INCLUDE_DIRECTORIES "${_raftyard_prefix}/include"
    INTERFACE_LINK_LIBRARIES "pthread;dl;m")
unset(_raftyard_prefix)
