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

const (
	// retiredPrefix starts the name of each directory that has a server's files after an export.
	retiredPrefix = "exported-"

	passDataDir = "pass Config.DataDir or RAFTYARD_DATA_DIR first"
)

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
		home, isHome := asDiskHome(path)
		isSame := func(known string) bool { return realPath(known) == realPath(home) }
		if isHome && !slices.ContainsFunc(server.diskHomes, isSame) {
			server.diskHomes = append(server.diskHomes, home)
		}
	}

	if err == nil && len(server.diskHomes) == 0 && !isDataDir(server.dataDir) {
		err = notDataDir(path)
	}
	return server, err
}

// asDiskHome tries the path with and without its links, because the root itself may be a link.
func asDiskHome(path string) (home string, isHome bool) {
	absolute, _ := filepath.Abs(path) // An empty result is not a home.

	for _, home := range []string{absolute, realPath(path)} {
		if layout.IsDiskHome(home) {
			return home, true
		}
	}
	return "", false
}

// recordedHomes omits a missing home whose rafts were all deleted or moved, as on a disk that was decommissioned.
func recordedHomes(ledger string) (homes []string, err error) {
	journal, err := readJournal(ledger, ledgerSuffixes...)
	if err != nil {
		return nil, ignoreMissing(err)
	}

	isUsed := map[uint64]bool{}
	if err := eachRecord(journal, raftSuffix, func(_ uint64, entry ledgerEntry) { isUsed[entry.Log] = true }); err != nil {
		return nil, err
	}

	err = eachRecord(journal, homeSuffix, func(log uint64, home string) {
		id, missing := layout.ReadID(home)
		if isUsed[log] || missing == nil && id == log {
			homes = append(homes, home)
		}
	})
	return homes, err
}

// findDataDir also accepts the value of RAFTYARD_DATA_DIR, and an empty directory in place of a DataDir that is gone.
func findDataDir(path string) (string, error) {
	files, err := os.ReadDir(path)
	if err != nil {
		return "", fmt.Errorf("%w; %s", err, passDataDir)
	}
	if _, isHome := asDiskHome(path); isHome {
		return "", fmt.Errorf("%s is the log of one disk; %s, or an empty directory if that is gone", path, passDataDir)
	}
	if len(files) == 0 || isDataDir(path) {
		return path, nil
	}

	var nodes []string
	for _, file := range files {
		if node := filepath.Join(path, file.Name()); strings.HasPrefix(file.Name(), "node-") && isDir(node) {
			nodes = append(nodes, node)
		}
	}

	// RAFTYARD_DATA_DIR may also be the root of a disk. A home is kept only to explain why there is no DataDir.
	isHome := func(node string) bool {
		_, isHome := asDiskHome(node)
		return isHome
	}
	if dataDirs := slices.DeleteFunc(slices.Clone(nodes), isHome); len(dataDirs) > 0 {
		nodes = dataDirs
	}

	switch len(nodes) {
	case 0:
		return "", notDataDir(path)
	case 1:
		return findDataDir(nodes[0])
	}
	return "", fmt.Errorf("%s has several servers; export each of %s", path, strings.Join(nodes, ", "))
}

// isDataDir does not rely on names such as "rafts" and "log" alone. An application may use them for its own files,
// which an export would then move aside and declare obsolete.
func isDataDir(path string) bool {
	dir := oldDir(path)
	hasLedger := dir.has("ledger/"+installationName) || dir.has("ledger/"+oldInstallationName)
	if hasLedger || dir.has("log/lock") && dir.has("rafts") {
		return true
	}

	return slices.ContainsFunc(children(path, ""), func(child oldDir) bool {
		digits, isRetired := strings.CutPrefix(filepath.Base(string(child)), retiredPrefix)
		_, invalid := strconv.ParseUint(digits, 10, 64)
		return isRetired && invalid == nil && (child.has("ledger") || child.has("rafts"))
	})
}

func notDataDir(path string) error {
	return fmt.Errorf("%s is not the DataDir of a server; %s", path, passDataDir)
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
