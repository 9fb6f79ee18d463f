//go:build cgo && linux

package raft

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
)

// This file converts the records of releases up to 0.1.5, which have stored each record in a file with its name.

// oldInstallationName is replaced by installationName, so that those releases never mistake a ledger whose records are
// in a journal for a complete ledger without records.
const oldInstallationName = "installation.json"

// importRecordFiles adds the files whose name is a number and one of the suffixes to records, and returns their names.
func importRecordFiles(dir string, suffixes []string, records recordSet) (names []string, err error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	for _, file := range files {
		isRecord := slices.ContainsFunc(suffixes, func(suffix string) bool {
			_, matches := recordID(file.Name(), suffix)
			return matches
		})
		if !isRecord {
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
