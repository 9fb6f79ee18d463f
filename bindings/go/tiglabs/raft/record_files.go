//go:build cgo && linux

package raft

import (
	"encoding/json"
	"os"
	"path/filepath"

	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

// This file converts the records of releases up to 0.1.5, which have stored each record in a file with its name.

// oldInstallationName is replaced by installationName, so that those releases never mistake a ledger whose records are
// in a journal for a complete ledger without records.
const oldInstallationName = "installation.json"

// oldExportStopName is a file in the ledger that the export of release 0.1.5 fails to read. That export would otherwise
// find no rafts, and would still retire the server's files.
const oldExportStopName = "0"

// excludeOldReleases needs the lock of the log's directory. A full disk must not keep the log from opening.
func excludeOldReleases(home string, log uint64) {
	if layout.IsUpgraded(home) {
		return
	}
	if err := writeJSON(filepath.Join(home, layout.IDName), layout.NewIdentity(log)); err != nil {
		logger.Warn("release 0.1.5 could still open the log in %s, which it must not: %v", home, err)
	}
}

// excludeOldExport relies on the sync of the ledger's directory that follows the first write of its journal.
func excludeOldExport(ledger string) {
	if dir := oldDir(ledger); !dir.has(oldExportStopName) {
		// After an error, the next start repeats it.
		os.WriteFile(dir.path(oldExportStopName), []byte("Use raftyard-tiglabs 0.2.0 or later.\n"), 0o644)
	}
}

// importRecordFiles adds the files whose name is a number and one of the suffixes to records, and returns their names.
func importRecordFiles(dir string, suffixes []string, records recordSet) (names []string, err error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	for _, file := range files {
		if _, isRecord := recordID(file.Name(), suffixes...); !isRecord {
			continue
		}

		text, err := os.ReadFile(filepath.Join(dir, file.Name()))
		if err != nil {
			return nil, err
		}
		if !json.Valid(text) {
			// No record is a list, so only the raft that uses this record fails.
			text, _ = json.Marshal([]string{string(text)})
		}

		records[file.Name()] = text
		names = append(names, file.Name())
	}
	return names, nil
}
