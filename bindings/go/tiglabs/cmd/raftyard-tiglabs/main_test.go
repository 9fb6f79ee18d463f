package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestExitCodesAndMessages(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "0000000000000001-0000000000000001.log"), nil, 0o644); err != nil {
		t.Fatal(err)
	}

	for _, test := range []struct {
		arguments []string
		exitCode  int
		text      string
	}{
		{[]string{"export", dir, "--help"}, 0, "Usage:"},
		{[]string{"export", dir, "--dryrun"}, 2, "dryrun"},
		{[]string{"export"}, 2, "needs a directory"},
		{[]string{"export", dir}, 1, "is not the DataDir"},
		{[]string{"check", t.TempDir()}, 1, "no log of tiglabs/raft"},
		{[]string{"check", dir}, 1, "FAIL " + dir},
		{nil, 2, "check or export"},
	} {
		var output strings.Builder
		exitCode := run(test.arguments, &output, &output)

		if exitCode != test.exitCode || !strings.Contains(output.String(), test.text) {
			t.Errorf("%v has exited with %d: %s", test.arguments, exitCode, &output)
		}
	}
}
