package log

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// LogMaxReservedDays is the age at which a rotated file is deleted.
const LogMaxReservedDays = 7 * 24 * time.Hour

const (
	fileBytesMax    = 200 << 20
	rotatedFilesMax = 10
)

// rotatingFile is renamed to PATH.TIME.old when it reaches fileBytesMax.
type rotatingFile struct {
	path string
	mu   sync.Mutex
	file *os.File
	size int64
}

func (f *rotatingFile) open() error {
	f.prune()
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	f.file, f.size = file, 0
	if info, err := file.Stat(); err == nil {
		f.size = info.Size()
	}
	return nil
}

func (f *rotatingFile) write(line string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.size >= fileBytesMax {
		f.file.Close()
		os.Rename(f.path, f.path+time.Now().UTC().Format(".20060102150405.000")+".old")
		if err := f.open(); err != nil {
			return err
		}
	}
	count, err := f.file.WriteString(line)
	f.size += int64(count)
	return err
}

// prune deletes expired and surplus files. The next rotation repeats a deletion that fails.
func (f *rotatingFile) prune() {
	dir, base := filepath.Split(f.path)
	entries, _ := os.ReadDir(filepath.Clean(dir))
	for i, count := len(entries)-1, 0; i >= 0; i-- {
		info, err := entries[i].Info()
		if err != nil || !strings.HasPrefix(info.Name(), base) || !strings.HasSuffix(info.Name(), ".old") {
			continue
		}
		if count++; count > rotatedFilesMax || time.Since(info.ModTime()) >= LogMaxReservedDays {
			os.Remove(filepath.Join(dir, info.Name()))
		}
	}
}
