package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"raftyard"
)

var errUsage = errors.New("the requests are: put KEY VALUE, append KEY VALUE, delete KEY, get KEY, scan [KEY] COUNT, " +
	"split KEY, merge KEY, add NODE ADDRESS, remove NODE, status, backup, restore")

// execute performs a client's request. Any node accepts any request, because Raftyard routes it by its key.
func (n *node) execute(ctx context.Context, line string) (string, error) {
	verb, rest := cutWord(strings.Trim(line, " \t\r\n"))
	key, value := cutWord(rest)
	switch {
	case verb == "status" && key == "":
		status, err := n.cluster.Status(ctx)
		return describe(status), err
	case verb == "backup" && key == "":
		_, err := n.cluster.Backup(ctx, n.backupPath)
		return "", err
	case verb == "restore" && key == "":
		_, err := n.cluster.Restore(ctx, n.backupPath)
		return "", err
	case key == "":
		return "", errUsage
	case len(key) > keyBytesMax:
		return "", fmt.Errorf("a key can have at most %d bytes", keyBytesMax)
	case verb == "put":
		return "", n.write(ctx, commandPut, key, value)
	case verb == "append":
		return "", n.write(ctx, commandAppend, key, value)
	case verb == "delete" && value == "":
		return "", n.write(ctx, commandDelete, key, "")
	case verb == "get" && value == "":
		return n.get(ctx, key)
	case verb == "scan" && value == "":
		return n.scan(ctx, "", key)
	case verb == "scan":
		return n.scan(ctx, key, value)
	case verb == "split" && value == "":
		_, _, err := n.cluster.Split(ctx, []byte(key))
		return "", err
	case verb == "merge" && value == "":
		_, err := n.cluster.Merge(ctx, []byte(key))
		return "", err
	}
	switch id, err := strconv.ParseUint(key, 10, 64); {
	case err == nil && verb == "add":
		return "", n.cluster.AddNode(ctx, raftyard.Peer{ID: id, Address: value})
	case err == nil && verb == "remove" && value == "":
		return "", n.cluster.SetNodeState(ctx, id, raftyard.NodeLeaving)
	}
	return "", errUsage
}

func cutWord(text string) (word, rest string) {
	if end := strings.IndexAny(text, " \t"); end >= 0 {
		return text[:end], strings.TrimLeft(text[end:], " \t")
	}
	return text, ""
}

func (n *node) write(ctx context.Context, kind byte, key, value string) error {
	if strings.Contains(key, "=") || strings.Contains(value, "\t") {
		return errors.New("a key cannot contain = and a value cannot contain a tab, because scans use them as separators")
	}
	problem, err := n.cluster.ProposeExactlyOnce(ctx, []byte(key), append([]byte{kind}, value...))
	if len(problem) > 0 {
		return errors.New(string(problem))
	}
	return err
}

func (n *node) get(ctx context.Context, key string) (string, error) {
	pairs, err := n.read(ctx, key, nil)
	if err != nil {
		return "", err
	}
	if len(pairs) == 0 {
		return "", errors.New("the key does not exist")
	}
	return pairs[0].value, nil
}

// scan returns KEY=VALUE for each pair, separated by tabs. Each partition is read at a separate moment.
func (n *node) scan(ctx context.Context, from, countText string) (string, error) {
	count, err := strconv.ParseUint(countText, 10, 32)
	if err != nil {
		return "", fmt.Errorf("the count must be a number from 0 to %d", math.MaxUint32)
	}
	var found []string
	for len(found) < int(count) {
		pairs, err := n.read(ctx, from, binary.BigEndian.AppendUint32(nil, uint32(int(count)-len(found))))
		if err != nil {
			return "", err
		}
		last := len(pairs) - 1
		for _, pair := range pairs[:last] {
			found = append(found, pair.key+"="+pair.value)
		}
		if from = pairs[last].key; from == "" {
			break
		}
	}
	return strings.Join(found, "\t"), nil
}

type pair struct{ key, value string }

func (n *node) read(ctx context.Context, key string, query []byte) (pairs []pair, err error) {
	response, err := n.cluster.Read(ctx, []byte(key), query)
	if err != nil {
		return nil, err
	}
	err = readPairs(bytes.NewReader(response), func(key, value []byte) error {
		pairs = append(pairs, pair{string(key), string(value)})
		return nil
	})
	return pairs, err
}

// describe returns "settled", "moving" or "degraded", the number of partitions, and NODE:REPLICAS for each node.
func describe(status raftyard.ClusterStatus) string {
	state, nodes := "moving", ""
	if status.Settled {
		state = "settled"
	}
	for _, node := range status.Nodes {
		nodes += fmt.Sprintf(" %d:%d", node.ID, replicasOn(node.ID, status))
		if !node.Alive || node.Problem != "" {
			state = "degraded"
		}
	}
	return fmt.Sprintf("%s %d%s", state, len(status.Partitions), nodes)
}

func replicasOn(node uint64, status raftyard.ClusterStatus) (count int) {
	for _, partition := range status.Partitions {
		for _, member := range partition.Membership.Members {
			if member.Node == node {
				count++
			}
		}
	}
	return count
}
