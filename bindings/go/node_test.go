package raftyard_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"raftyard"
)

func TestBadInputIsRejectedWithItsCause(t *testing.T) {
	t.Parallel()
	noEngine := func(uint64) (raftyard.Engine, error) { return nil, nil }
	open := func(config raftyard.Config) error {
		config.ID, config.Dir = 1, t.TempDir()+config.Dir
		return errorOf(raftyard.OpenEngines(config, noEngine))
	}
	unknown := raftyard.Options{"colour": "red"}
	failsWith(t, open(raftyard.Config{Options: unknown}), raftyard.ErrInvalidOption, "colour")
	failsWith(t, open(raftyard.Config{GroupOptions: map[uint64]raftyard.Options{3: unknown}}), raftyard.ErrInvalidOption, "colour")
	failsWith(t, open(raftyard.Config{Dir: "\x00/other"}), raftyard.ErrInvalidArgument, "null character")
	failsWith(t, open(raftyard.Config{InitialSplits: [][]byte{{1}}}), raftyard.ErrInvalidOption, "only to a cluster")
	config := configs(t, 1)[0]
	failsWith(t, errorOf(raftyard.OpenEngines(config, nil)), raftyard.ErrInvalidArgument, "nil")
	failsWith(t, errorOf(raftyard.OpenStore(config, nil)), raftyard.ErrInvalidArgument, "nil")
	failsWith(t, errorOf(raftyard.OpenCluster(config, nil)), raftyard.ErrInvalidArgument, "nil")

	group := closing(t, must(raftyard.OpenEngines(config, noEngine))).Group(1)
	failsWith(t, errorOf(raftyard.OpenEngines(config, noEngine)), raftyard.ErrInUse, "")
	failsWith(t, errorOf(group.Propose(ctx, nil)), raftyard.ErrNoSuchGroup, "")
	failsWith(t, errorOf(group.Read(ctx, 9, nil)), raftyard.ErrInvalidArgument, "mode")
	failsWith(t, errorOf(group.Export(ctx, "a\x00")), raftyard.ErrInvalidArgument, "null character")
	failsWith(t, group.SetOption("witness", "maybe"), raftyard.ErrInvalidOption, "true or false")
	failsWith(t, group.Create(ctx, alone), raftyard.ErrMachineFailed, "")
	logged.await(t, "both results are nil")
}

func TestEventsArriveUntilTheContextEnds(t *testing.T) {
	t.Parallel()
	node := startNode(t, configs(t, 1)[0])
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	events := must(node.Events(limited))
	lead(t, node, 5)
	for event := range events {
		if event.Kind == raftyard.EventLeaderChanged && event.Group == 5 && event.Node == 1 {
			cancel()
		}
	}
	equal(t, limited.Err(), context.Canceled)
}

func TestMetricsAreServedOverHTTP(t *testing.T) {
	t.Parallel()
	node, response := startNode(t, configs(t, 1)[0]), httptest.NewRecorder()
	node.ServeHTTP(response, httptest.NewRequest("GET", "/metrics?a=b", nil))
	equal(t, response.Code, http.StatusOK)
	equal(t, strings.Contains(response.Header().Get("Content-Type"), "openmetrics"), true)
	equal(t, strings.HasSuffix(response.Body.String(), "# EOF\n"), true)
	equal(t, strings.HasSuffix(string(must(node.Metrics(ctx))), "# EOF\n"), true)
}

func TestACallReachesAResolvedPeerOverTLS(t *testing.T) {
	t.Parallel()
	var nodes []*raftyard.Node
	for _, config := range configs(t, 2) {
		peers := config.Peers
		config.Peers, config.TLS, config.Options["cluster"] = nil, certificates(config.ID), "1"
		config.Resolve = func(node uint64) (string, error) { return peers[node-1].Address, nil }
		nodes = append(nodes, startNode(t, config))
	}
	check(nodes[0].ReplaceTLS(*certificates(1)))
	check(nodes[1].HandleCalls(ctx, func(from uint64, data []byte) []byte { return fmt.Append(data, from) }))
	equal(t, string(retry(t, func() ([]byte, error) {
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		return nodes[0].Call(limited, 2, []byte("from "))
	})), "from 1")
}

func certificates(node uint64) *raftyard.TLS {
	key, expiry := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), time.Now().Add(24*time.Hour)
	authority := &x509.Certificate{Subject: pkix.Name{CommonName: "test"}, IsCA: true, BasicConstraintsValid: true}
	sign := func(c *x509.Certificate) []byte {
		c.SerialNumber, c.NotBefore, c.NotAfter = big.NewInt(1), time.Unix(1, 0), expiry
		signed := must(x509.CreateCertificate(rand.Reader, c, authority, key.Public(), key))
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed})
	}
	return &raftyard.TLS{
		Authorities: sign(authority),
		Certificate: sign(&x509.Certificate{DNSNames: []string{fmt.Sprintf("node-%d.cluster-1.raftyard", node)}}),
		Key:         pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))}),
	}
}
