package raftyard_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"

	"raftyard"
)

func TestRolesAndCodesPrintAsWordsAndEncodeAsNumbers(t *testing.T) {
	equal(t, fmt.Sprint(raftyard.RoleLeader), "leader")
	equal(t, fmt.Sprint(raftyard.ErrNotLeader), "raftyard: not leader")
	equal(t, fmt.Sprint(raftyard.Role(99)), "raftyard.Role(99)")
	equal(t, string(must(json.Marshal(raftyard.RoleLeader))), fmt.Sprint(uint32(raftyard.RoleLeader)))
}

func TestEveryCodeHasAName(t *testing.T) {
	codes := string(must(os.ReadFile("codes.go")))

	for _, match := range regexp.MustCompile(`(\w+) Code = `).FindAllStringSubmatch(codes, -1) {
		if !strings.Contains(codes, match[1]+":") {
			t.Errorf("%s has no name", match[1])
		}
	}
}

// The logger is global, so this test does not run in parallel.
func TestLogFieldsArriveAsAttributes(t *testing.T) {
	var lines journal
	check(raftyard.SetLogger(slog.New(slog.NewJSONHandler(&lines, nil))))
	defer func() { check(raftyard.SetLogger(slog.New(slog.NewTextHandler(&logged, nil)))) }()

	startNode(t, configs(t, 1)[0])
	lines.await(t, `"msg":"the node is serving","node":1,"address":"`)
}
