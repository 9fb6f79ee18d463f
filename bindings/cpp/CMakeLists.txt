# Builds the example, the benchmarks and the tests. The wrapper consists only of headers, which install.sh copies.
cmake_minimum_required(VERSION 4.4)
set(CMAKE_BUILD_TYPE Release CACHE STRING "The type of the build")
project(raftyard-cpp CXX)
option(RAFTYARD_TESTS "Build the tests, which need GoogleTest" OFF)

set(CMAKE_CXX_STANDARD 23)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
# No source uses modules, and CMake leaves a scanned source out of a unity build.
set(CMAKE_CXX_SCAN_FOR_MODULES OFF)
add_compile_options(-Wall -Wextra -Wpedantic -Wshadow -Wconversion)

find_package(raftyard REQUIRED)
find_package(RocksDB REQUIRED)
# The installed copies may be outdated, and count as system headers, whose warnings the compiler hides.
include_directories(include)
link_libraries(raftyard::raftyard)

add_executable(bench bench.cpp)
add_executable(store-bench EXCLUDE_FROM_ALL store_bench/main.cpp)
target_link_libraries(store-bench RocksDB::rocksdb-shared)

add_library(database STATIC example/database.cpp example/protocol.cpp example/demo.cpp)
target_link_libraries(database RocksDB::rocksdb-shared)

# Only the example needs cpp-httplib, so the other targets also build without it.
find_package(PkgConfig REQUIRED)
pkg_check_modules(httplib cpp-httplib)
add_executable(rocks-ranges example/main.cpp example/admin.cpp)
target_compile_options(rocks-ranges PRIVATE ${httplib_CFLAGS})
target_link_libraries(rocks-ranges database ${httplib_LDFLAGS})

if(RAFTYARD_TESTS)
    find_package(GTest REQUIRED)
    add_executable(tests
        tests/cluster.cpp tests/example.cpp tests/groups.cpp tests/power_failure.cpp tests/rocksdb.cpp tests/ranges.cpp
        tests/corruption.cpp tests/damage_campaign.cpp tests/released.cpp tests/space.cpp tests/transaction.cpp
        tests/transfer.cpp)
    target_link_libraries(tests database GTest::gtest_main)
    set_target_properties(tests PROPERTIES UNITY_BUILD_BATCH_SIZE 0)

    # For damage.sh, which needs no other test.
    add_executable(damage EXCLUDE_FROM_ALL tests/damage_campaign.cpp)
    target_link_libraries(damage RocksDB::rocksdb-shared GTest::gtest_main)
endif()
