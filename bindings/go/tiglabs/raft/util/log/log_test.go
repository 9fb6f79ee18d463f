package log

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestFilesAreFilteredRotatedAndPruned(t *testing.T) {
	dir, longAgo := t.TempDir(), time.Now().Add(-2*LogMaxReservedDays)
	for _, name := range []string{"raft_info.log.old", "other.log.old"} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, nil, 0o644), os.Chtimes(path, longAgo, longAgo)); err != nil {
			t.Fatal(err)
		}
	}
	log, err := NewLog(dir, "raft", "warn")
	if err != nil {
		t.Fatal(err)
	}
	log.Info("hidden")
	log.Warn("line %d", 1)
	log.files[WarnLevel].size = fileBytesMax
	log.Warn("line %d", 2)
	for pattern, want := range map[string]string{"other*": "", "*info*": "", "*warn*old": "line 1\n", "*warn.log": "line 2\n"} {
		paths, _ := filepath.Glob(filepath.Join(dir, pattern))
		if len(paths) != 1 {
			t.Fatalf("%s matches %v", pattern, paths)
		}
		text, _ := os.ReadFile(paths[0])
		if _, got, _ := strings.Cut(string(text), "] "); got != want {
			t.Errorf("%s contains %q", paths[0], text)
		}
	}
}
