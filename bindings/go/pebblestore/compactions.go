package pebblestore

import (
	"errors"
	"time"

	"github.com/cockroachdb/pebble/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/vfs"
)

// readahead makes compactions, and no other readers, open their tables again with vfs.SequentialReadsOption.
func readahead() objstorageprovider.ReadaheadConfig {
	return objstorageprovider.ReadaheadConfig{
		Informed:    objstorageprovider.FadviseSequential,
		Speculative: objstorageprovider.SysReadahead,
	}
}

// A compactionInput fails its compaction if any read of its table has failed. Pebble's compactions skip most blocks
// that they cannot read, and would lose those pairs without an error. They do check the result of Close.
type compactionInput struct {
	*tableFile
	openedEpoch uint64
	pacer       *pacer
}

func (f compactionInput) ReadAt(data []byte, offset int64) (int, error) {
	time.Sleep(f.pacer.restAfter(int64(len(data))))
	return f.tableFile.ReadAt(data, offset)
}

func (f compactionInput) Close() error {
	err := f.tableFile.Close()
	for _, fault := range f.faults.list() {
		if fault.table == f.path && fault.epoch.Load() > f.openedEpoch {
			return errors.Join(fault.err, err)
		}
	}
	return err
}

// An unopenedFile fails its compaction too. After an error of Open, Pebble would read through an unguarded handle.
type unopenedFile struct {
	vfs.File
	err error
}

func (f unopenedFile) ReadAt([]byte, int64) (int, error) { return 0, f.err }

func (f unopenedFile) Close() error { return f.err }
