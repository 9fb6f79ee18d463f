//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"raftyard/tiglabs/raft/internal/layout"
)

// retiredPrefix starts the name of each directory that has a server's files after an export.
const retiredPrefix = "exported-"

// serverFiles lists the files of a DataDir in the order of their retirement. A repeated export needs a log as long as
// it finds that log's rafts.
var serverFiles = []string{"ledger", "rafts", "log", layout.IDName, layout.PlainName}

// stoppedServer locates the files of a server that does not run.
type stoppedServer struct {
	dataDir string
	// diskHomes are the directories of the logs outside DataDir.
	diskHomes []string
}

// findServer takes the homes from the ledger, and from those further paths that are homes.
func findServer(path string, further []string) (server stoppedServer, err error) {
	if server.dataDir, err = findDataDir(path); err != nil {
		return server, err
	}

	paths, err := recordedHomes(filepath.Join(server.dataDir, "ledger"))
	for _, path := range append(paths, further...) {
		home := filepath.Clean(path)
		isSame := func(known string) bool { return realPath(known) == realPath(home) }
		if filepath.Base(filepath.Dir(home)) == layout.RootName && !slices.ContainsFunc(server.diskHomes, isSame) {
			server.diskHomes = append(server.diskHomes, home)
		}
	}
	return server, err
}

// recordedHomes omits a missing home whose rafts were all deleted or moved, as on a disk that was decommissioned.
func recordedHomes(ledger string) (homes []string, err error) {
	isUsed := map[uint64]bool{}
	if err := readNumbered(ledger, ".raft", func(_ uint64, entry ledgerEntry) { isUsed[entry.Log] = true }); err != nil {
		return nil, ignoreMissing(err)
	}

	err = readNumbered(ledger, ".home", func(log uint64, home string) {
		id, missing := layout.ReadID(home)
		if isUsed[log] || missing == nil && id == log {
			homes = append(homes, home)
		}
	})
	return homes, err
}

// findDataDir also accepts the value of RAFTYARD_DATA_DIR.
func findDataDir(path string) (string, error) {
	files, err := os.ReadDir(path)
	if err != nil {
		return "", err
	}

	var nodes []string
	for _, file := range files {
		switch name := file.Name(); {
		case name == "ledger" || name == "rafts" || strings.HasPrefix(name, retiredPrefix):
			return path, nil
		case strings.HasPrefix(name, "node-"):
			nodes = append(nodes, filepath.Join(path, name))
		}
	}

	switch len(nodes) {
	case 0:
		return "", fmt.Errorf("%s is not the DataDir of a server; pass Config.DataDir or RAFTYARD_DATA_DIR first", path)
	case 1:
		return findDataDir(nodes[0])
	}
	return "", fmt.Errorf("%s has several servers; export each of %s", path, strings.Join(nodes, ", "))
}

// homes returns the directories of the logs that are not retired yet.
func (s stoppedServer) homes() (homes []string) {
	for _, home := range []string{s.dataDir, filepath.Join(s.dataDir, layout.PlainName)} {
		if isDir(filepath.Join(home, "rafts")) {
			homes = append(homes, home)
		}
	}
	for _, home := range s.diskHomes {
		if isDir(home) || !isDir(retiredHome(home)) {
			homes = append(homes, home)
		}
	}
	return homes
}

func retiredHome(home string) string {
	return filepath.Join(filepath.Dir(home), retiredPrefix+filepath.Base(home))
}

// retire moves the server's files aside, so that a later adoption starts without them. It skips the unusable homes.
func (s stoppedServer) retire(unusable []string, report func(dir string)) error {
	for _, home := range s.diskHomes {
		if isDir(home) && !slices.Contains(unusable, home) {
			if err := moveDurably(home, retiredHome(home)); err != nil {
				return err
			}
			report(retiredHome(home))
		}
	}

	names := slices.DeleteFunc(slices.Clone(serverFiles), func(name string) bool { return !oldDir(s.dataDir).has(name) })
	if len(names) == 0 {
		return nil
	}

	// DataDir itself may be a mount point, or contain the application's files.
	target, err := os.MkdirTemp(s.dataDir, retiredPrefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := moveDurably(filepath.Join(s.dataDir, name), filepath.Join(target, name)); err != nil {
			return err
		}
	}
	report(target)
	return nil
}

func moveDurably(from, to string) error {
	return errors.Join(os.Rename(from, to), syncDir(filepath.Dir(from)))
}

// eachRecord visits the files whose name is a number and the suffix, if dir exists.
func eachRecord(dir, suffix string, visit func(id uint64, path string) error) error {
	files, err := os.ReadDir(dir)
	err = ignoreMissing(err)

	for _, file := range files {
		digits, isRecord := strings.CutSuffix(file.Name(), suffix)
		if id, invalid := strconv.ParseUint(digits, 10, 64); isRecord && invalid == nil {
			err = errors.Join(err, visit(id, filepath.Join(dir, file.Name())))
		}
	}
	return err
}
