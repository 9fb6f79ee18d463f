//go:build cgo && linux

package raft

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestDirectoriesArePrivate(t *testing.T) {
	c := newCluster(t, 1, 1, func(config *Config) { config.DataDir = filepath.Join(config.DataDir, "new") }).createAll()
	n := c.nodes[0]
	c.submit("secret")

	expectPrivate := func(paths ...string) {
		for _, path := range paths {
			info, err := os.Stat(path)
			c.must(err)
			c.equal([]any{path, info.Mode().Perm()}, []any{path, fs.FileMode(0o700)})
		}
	}
	var own []string
	for _, name := range []string{"log", "ledger", "rafts"} {
		own = append(own, filepath.Join(n.config.DataDir, name))
	}
	expectPrivate(n.dir, n.config.DataDir)
	expectPrivate(own...)

	n.Stop()
	for _, path := range own {
		c.must(os.Chmod(path, 0o755))
	}
	n.start()
	expectPrivate(own...)
}
