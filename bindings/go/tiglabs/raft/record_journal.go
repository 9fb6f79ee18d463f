//go:build cgo && linux

package raft

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"raftyard/tiglabs/raft/logger"
)

const (
	journalName = "journal"
	// A journal is rewritten once the appended lines exceed its first line and this size.
	journalGrowthMin = 256 * KB
)

var errCorruptJournal = errors.New("the file is corrupt")

// sealLine ends a journal after a clean stop, so that corruption of the last change does not look like a torn write.
var sealLine = encodeLine(recordSet{})

// recordJournal stores small JSON records in one file. Concurrent changes share one write and one sync.
//
// Each line of the file is a CRC-32 (IEEE) in eight hexadecimal digits, followed by a JSON object that maps names to
// records, or to null for a deletion. The first line is written atomically, and each further line is synced before the
// next line is written. A crash can therefore tear only the last line.
type recordJournal struct {
	dir string
	// syncData is syscall.Fdatasync, except in tests.
	syncData func(fd int) error
	// linger, if set, returns how long a change of a raft's record waits for further changes to join its write.
	linger func(raft uint64) time.Duration

	mu sync.Mutex
	// records has only durable changes.
	records recordSet
	next    *journalBatch

	// writing is a lock for the remaining fields.
	writing chan struct{}
	// file is nil if the next batch must rewrite the journal, because the file may be missing or torn.
	file *os.File
	// room is the number of bytes that may be appended before the next rewrite.
	room int
	// imported lists the files of earlier releases, which the next rewrite deletes.
	imported []string
	isClosed bool
}

type recordSet map[string]json.RawMessage

type journalBatch struct {
	changes recordSet
	done    chan struct{}
	err     error
}

// readJournal changes no file. It includes the records with these suffixes that an earlier release has stored.
func readJournal(dir string, suffixes ...string) (*recordJournal, error) {
	j := &recordJournal{dir: dir, syncData: syscall.Fdatasync, records: recordSet{}, writing: make(chan struct{}, 1)}

	text, err := os.ReadFile(j.path())
	if err == nil {
		err = j.replay(text)
	}
	if err = ignoreMissing(err); err == nil {
		j.imported, err = importRecordFiles(dir, suffixes, j.records)
	}
	return j, err
}

// openJournal is readJournal for the owner of the directory.
func openJournal(dir string, suffixes ...string) (*recordJournal, error) {
	j, err := readJournal(dir, suffixes...)
	if err != nil {
		return j, err
	}

	// The previous owner may have been killed between a write and its sync.
	if err := syncDir(j.path()); err != nil {
		return j, ignoreMissing(err)
	}
	return j, syncDir(dir)
}

func (j *recordJournal) path() string { return filepath.Join(j.dir, journalName) }

func (j *recordJournal) replay(text []byte) error {
	for number := 1; number == 1 || len(text) > 0; number++ {
		var line []byte
		line, text, _ = bytes.Cut(text, []byte("\n"))

		changes, isIntact := decodeLine(line)
		switch {
		case isIntact:
			j.records.apply(changes)
		case number == 1 || len(text) > 0 || bytes.HasSuffix(line, bytes.TrimSpace(sealLine)):
			return fmt.Errorf("%s, line %d: %w", j.path(), number, errCorruptJournal)
		default:
			logger.Warn("%s ends with %d invalid bytes, which count as an interrupted write", j.path(), len(line))
		}
	}
	return nil
}

// get leaves value unchanged if the record is missing.
func (j *recordJournal) get(name string, value any) error {
	j.mu.Lock()
	text, exists := j.records[name]
	j.mu.Unlock()

	if !exists {
		return nil
	}
	if err := json.Unmarshal(text, value); err != nil {
		return fmt.Errorf("the record %s in %s is corrupt; replace this replica: %w", name, j.dir, err)
	}
	return nil
}

// ids returns the sorted numbers that form the name of a record together with the suffix.
func (j *recordJournal) ids(suffix string) (ids []uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()

	for name := range j.records {
		if id, matches := recordID(name, suffix); matches {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// set returns once the record is durable. The value nil deletes it. After an error, a restart may find either version.
func (j *recordJournal) set(name string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}

	j.mu.Lock()
	if j.next == nil {
		j.next = &journalBatch{changes: recordSet{}, done: make(chan struct{})}
	}
	batch := j.next
	batch.changes[name] = text
	j.mu.Unlock()

	if linger := j.lingerFor(name); linger > 0 {
		waitFor(batch.done, linger)
	}

	select {
	case <-batch.done:
	case j.writing <- struct{}{}:
		if !isClosed(batch.done) {
			j.commit(batch)
		}
		<-j.writing
	}
	return batch.err
}

func (j *recordJournal) lingerFor(name string) time.Duration {
	raft, belongsToRaft := recordID(name, recordSuffix, logsSuffix, raftSuffix)
	if !belongsToRaft || j.linger == nil {
		return 0
	}
	return j.linger(raft)
}

func (j *recordJournal) commit(batch *journalBatch) {
	defer close(batch.done)

	j.mu.Lock()
	j.next = nil
	j.mu.Unlock()

	switch {
	case j.isClosed:
		batch.err = ErrStopped
	case j.file == nil || j.room <= 0:
		batch.err = j.rewrite(batch.changes)
	default:
		batch.err = j.append(batch.changes)
	}
	if batch.err != nil {
		// A failed sync must not be repeated on the same file.
		j.closeFile()
		return
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.records.apply(batch.changes)
}

func (j *recordJournal) append(changes recordSet) error {
	line := encodeLine(changes)
	j.room -= len(line)

	if _, err := j.file.Write(line); err != nil {
		return err
	}
	if err := j.syncData(int(j.file.Fd())); err != nil {
		// The line may stay in the cache without ever reaching the disk, and the next open would treat it as durable.
		return errors.Join(os.NewSyscallError("fdatasync", err), j.dropLast(len(line)))
	}
	return nil
}

func (j *recordJournal) dropLast(size int) error {
	info, err := j.file.Stat()
	if err != nil {
		return err
	}
	return j.file.Truncate(info.Size() - int64(size))
}

func (j *recordJournal) rewrite(changes recordSet) error {
	j.closeFile()

	// Only the writer changes the records, so it can read them without the lock.
	records := maps.Clone(j.records)
	records.apply(changes)
	line := encodeLine(records)

	err := replaceFile(j.path(), func(output *bufio.Writer) error {
		_, err := output.Write(line)
		return err
	})
	if err == nil && len(j.imported) > 0 {
		// These files would override the changes.
		err = removeFiles(j.dir, j.imported...)
	}
	if err != nil {
		return err
	}

	j.imported = nil
	j.room = max(len(line), journalGrowthMin)
	j.file, err = os.OpenFile(j.path(), os.O_WRONLY|os.O_APPEND, 0)
	return err
}

// close waits for the write in progress, unless the disk hangs. Another server may own the directory afterwards.
func (j *recordJournal) close() {
	if err := within(stopTimeout, j.seal); err != nil {
		logger.Warn("%s has not been closed cleanly: %v", j.path(), err)
	}
}

func (j *recordJournal) seal() (err error) {
	j.writing <- struct{}{}
	defer func() { <-j.writing }()

	if j.file != nil {
		_, err = j.file.Write(sealLine)
	}
	j.closeFile()
	j.isClosed = true
	return err
}

func (j *recordJournal) closeFile() {
	if j.file != nil {
		j.file.Close()
		j.file = nil
	}
}

func (s recordSet) apply(changes recordSet) {
	for name, text := range changes {
		if string(text) == "null" {
			delete(s, name)
		} else {
			s[name] = text
		}
	}
}

func encodeLine(records recordSet) []byte {
	text, _ := json.Marshal(records) // Each record is valid JSON.
	return fmt.Appendf(nil, "%08x%s\n", crc32.ChecksumIEEE(text), text)
}

func decodeLine(line []byte) (records recordSet, isIntact bool) {
	digits := min(len(line), 8)
	text := line[digits:]

	isIntact = string(line[:digits]) == fmt.Sprintf("%08x", crc32.ChecksumIEEE(text)) && json.Unmarshal(text, &records) == nil
	return records, isIntact
}

func recordName(id uint64, suffix string) string { return fmt.Sprint(id, suffix) }

// recordID reverses recordName for any of the suffixes.
func recordID(name string, suffixes ...string) (id uint64, matches bool) {
	suffix := filepath.Ext(name)
	id, err := strconv.ParseUint(strings.TrimSuffix(name, suffix), 10, 64)
	return id, err == nil && slices.Contains(suffixes, suffix)
}

// eachRecord visits the intact records with a suffix, and returns an error if any other record has that suffix.
func eachRecord[T any](j *recordJournal, suffix string, visit func(id uint64, value T)) (failure error) {
	for _, id := range j.ids(suffix) {
		var value T
		if err := j.get(recordName(id, suffix), &value); err != nil {
			failure = err
		} else {
			visit(id, value)
		}
	}
	return failure
}
