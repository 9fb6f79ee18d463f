# find_package(raftyard) defines raftyard::raftyard, the shared library, and raftyard::static. Both have the C and C++ headers.
if(TARGET raftyard::raftyard)
    return()
endif()
get_filename_component(_raftyard_prefix "${CMAKE_CURRENT_LIST_DIR}/../../.." ABSOLUTE)

foreach(_raftyard_file include/raftyard.h lib/libraftyard.a lib/libraftyard.so.1)
    if(NOT EXISTS "${_raftyard_prefix}/${_raftyard_file}")
        set(raftyard_FOUND FALSE)
        set(raftyard_NOT_FOUND_MESSAGE
            "${_raftyard_prefix}/${_raftyard_file} is missing; unpack the release again, or run bindings/install.sh")
        return()
    endif()
endforeach()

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
