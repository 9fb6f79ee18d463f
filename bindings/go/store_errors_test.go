package raftyard_test

import (
	"errors"
	"io"
	"path/filepath"
	"testing"

	"raftyard"
)

type failsAtClose struct{ io.Reader }

func (failsAtClose) Close() error { return errors.New("a block was skipped") }

func TestAnErrorFromClosingItsReaderFailsASnapshot(t *testing.T) {
	t.Parallel()
	wrap := func(reader io.Reader) io.Reader { return failsAtClose{reader} }
	node, _ := startEngines(t, configs(t, 1)[0], behaviour{wrapSnapshot: wrap})
	group := lead(t, node, 1)
	must(group.Propose(ctx, []byte("a")))

	_, err := group.Export(ctx, filepath.Join(t.TempDir(), "export"))
	failsWith(t, err, raftyard.ErrReplicaStopped, "")
	awaitFailure(t, group, "a block was skipped")
}
