package main

// #include <stdlib.h>
// #ifdef __GLIBC__
// #include <malloc.h>
// static void release_memory(void) { malloc_trim(0); }
// #else
// static void release_memory(void) {}
// #endif
import "C"

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"syscall"
	"time"
)

// additionalMiB returns how far the resident memory rises during work.
func additionalMiB(work func()) float64 {
	// Free memory from earlier work would hide new allocations. Pebble allocates its cache with malloc.
	debug.FreeOSMemory()
	C.release_memory()

	const resetPeak = "5"
	check(os.WriteFile("/proc/self/clear_refs", []byte(resetPeak), 0))

	before := processFigure("status", "VmRSS")
	work()
	return (processFigure("status", "VmHWM") - before) / 1024
}

func processFigure(file, name string) (value float64) {
	_, text, _ := strings.Cut(string(must(os.ReadFile("/proc/self/"+file))), name+":")
	must(fmt.Sscan(text, &value))
	return value
}

// cpuTime includes all threads of the process.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// allocatedBytes ignores the files that are deleted meanwhile.
func allocatedBytes(dir string) (total float64) {
	check(filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			total += float64(info.Sys().(*syscall.Stat_t).Blocks * 512)
		}
		return nil
	}))
	return total
}
