// Package layout names the logs of a server, and finds their directories. It never changes a file.
// docs/internals/disks.md describes the layout.
package layout

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// The names of files and directories. A home is the directory of one log.
const (
	// MarkerName is the file in a raft's directory that names its log.
	MarkerName = "RAFTYARD"
	// RootName is the directory of a disk that contains the homes.
	RootName = ".raftyard"
	// IDName is the file in a home that has the log's [Identity]. A plain log of a release up to 0.1.5 lacks it.
	IDName = "LOG"
	// PlainName is the home in DataDir in which an earlier release has created the rafts whose other members had only
	// plain logs, unless DataDir's own log is plain.
	PlainName = "plain"
)

// ErrNoMarker reports that a directory does not belong to any log.
var ErrNoMarker = errors.New("the directory has no file " + MarkerName)

// Identity is the content of the file IDName.
type Identity struct {
	// Log is 0 for a plain log.
	Log uint64
	// ID is the log's id in a file of release 0.1.5, and is notice otherwise. That release does not know the journals,
	// and must not run without their records. It fails to start if this field is not a number.
	ID json.RawMessage
}

const notice = `"not corrupt: this log needs Raftyard 0.2.0 or later"`

// UnmarshalJSON also sets Log for a file of release 0.1.5.
func (i *Identity) UnmarshalJSON(text []byte) error {
	type fields Identity
	if err := json.Unmarshal(text, (*fields)(i)); err != nil || string(i.ID) == notice {
		return err
	}
	return json.Unmarshal(i.ID, &i.Log)
}

// NewIdentity returns the Identity of a log.
func NewIdentity(log uint64) Identity {
	if IsPlain(log) {
		log = 0
	}
	return Identity{log, json.RawMessage(notice)}
}

// IsUpgraded reports whether release 0.1.5 rejects a home.
func IsUpgraded(home string) bool {
	var identity Identity
	return ReadJSON(filepath.Join(home, IDName), &identity) == nil && string(identity.ID) == notice
}

const homeFormat = "node-%d-%016x"

// HomeName returns the name of a new home in a disk's root.
func HomeName(server, installation uint64) string {
	return fmt.Sprintf(homeFormat, server, installation)
}

// IsDiskHome reports whether a path has the form of a home outside DataDir. The parent's name does not suffice, because
// an application may put its DataDir into a directory with that name.
func IsDiskHome(home string) bool {
	var server, installation uint64
	_, err := fmt.Sscanf(filepath.Base(home), homeFormat, &server, &installation)

	return err == nil && filepath.Base(home) == HomeName(server, installation) && filepath.Base(filepath.Dir(home)) == RootName
}

// ReadID returns the id of the log in a home, or 0 for a plain log.
func ReadID(home string) (uint64, error) {
	if _, err := os.Stat(filepath.Join(home, "log")); err != nil {
		return 0, err
	}

	var identity Identity
	err := ReadJSON(filepath.Join(home, IDName), &identity)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	return identity.Log, err
}

// Find returns the home and the id of the log that the marker in a raft's directory names. The id of a plain log is 0.
func Find(dir, dataDir string) (home string, log uint64, err error) {
	var marker struct {
		Log  uint64
		Home string
	}
	if err := ReadJSON(filepath.Join(dir, MarkerName), &marker); errors.Is(err, fs.ErrNotExist) {
		return "", 0, ErrNoMarker
	} else if err != nil {
		return "", 0, err
	}

	// The disk may be mounted elsewhere by now, so the stored path is the last choice.
	homes := []string{dataDir, filepath.Join(dataDir, PlainName)}
	remedy := "use the right DataDir"
	if IsDiskHome(marker.Home) {
		homes = append(homesAbove(dir, filepath.Base(marker.Home)), marker.Home)
		remedy = "restore " + marker.Home
	}

	var unreadable error
	for _, home := range homes {
		id, err := ReadID(home)
		if err == nil && id == marker.Log {
			return home, id, nil
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			unreadable = err
		}
	}

	if unreadable != nil {
		return "", 0, unreadable
	}
	return "", 0, fmt.Errorf("%s belongs to a log that is missing; %s, or delete the directory and the state "+
		"machine's data", dir, remedy)
}

// homesAbove lists the possible paths of a home in dir and its ancestors.
func homesAbove(dir, name string) (homes []string) {
	if resolved, err := filepath.EvalSymlinks(dir); err == nil {
		dir = resolved
	}

	for ; ; dir = filepath.Dir(dir) {
		homes = append(homes, filepath.Join(dir, RootName, name))
		if dir == filepath.Dir(dir) {
			return homes
		}
	}
}

// ReadJSON names the file and a remedy if the content is invalid.
func ReadJSON(path string, value any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	if err := json.Unmarshal(text, value); err != nil {
		return fmt.Errorf("%s is corrupt; restore it, or replace the replicas that use it: %w", path, err)
	}
	return nil
}
