package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"
)

// Maximum size of the body of an HTTP request, which is an operator's command or a chunk of a restore.
const httpBodyBytesMax = 1 << 20

// host owns the library's node, and has the methods that Node and Cluster share.
type host struct {
	// Only Close uses the handle directly. All other methods borrow it from a shard.
	handle *C.raftyard_node
	shards shards
	// blockingCalls counts the calls of useBlocking, which keep the handle beyond the stop of the shards.
	blockingCalls sync.WaitGroup

	port int
	// lifetime ends the subscriptions.
	lifetime    context.Context
	endLifetime context.CancelFunc
	closeOnce   sync.Once
	closeError  error
}

type opener func(*C.raftyard_options, C.uintptr_t, **C.raftyard_node) C.raftyard_code

func (h *host) open(config *Config, peersOption string, storage callee, open opener) error {
	options, err := config.options(peersOption)
	defer C.raftyard_options_free(options)
	if err != nil {
		return err
	}

	relayOnce.Do(startRelay)

	var handle *C.raftyard_node
	state := register(storage, callSettings{surviveGoexit: config.SurviveGoexit, reuseBuffers: config.ReuseBuffers})
	if err := check(func() C.raftyard_code { return open(options, state, &handle) }); err != nil {
		return err
	}

	h.handle = handle
	h.port = int(C.raftyard_node_port(handle))
	h.lifetime, h.endLifetime = context.WithCancel(context.Background())

	count := 1
	if config.ConcurrentCompletions {
		count = int(C.raftyard_node_cores(handle))
	}
	if err := h.shards.open(handle, count, config.OnSubmitFailure); err != nil {
		return errors.Join(err, h.Close())
	}
	return nil
}

// Close stops the node, and waits for the last callback of its storage. You can then close your database. Every request
// in flight gets a result, and later calls fail with [ErrStopped]. A repeated Close returns the same result.
//
// After [ErrEngineTimedOut], a callback is still running. It is safe to exit the process.
func (h *host) Close() error {
	return h.close(func() C.raftyard_code { return C.raftyard_node_shutdown(h.handle) })
}

func (h *host) close(shutDown func() C.raftyard_code) error {
	h.closeOnce.Do(func() {
		if h.handle == nil {
			return
		}

		h.shards.stop()
		h.closeError = check(shutDown)
		h.endLifetime()

		h.shards.free()
		h.blockingCalls.Wait()
		C.raftyard_node_free(h.handle)
	})
	return h.closeError
}

// CloseGracefully hands this node's leaders to other nodes, waits for that for at most timeout, and then calls Close.
// Use it when your process is asked to terminate, so that writers on other nodes need not wait for elections.
//
// The node still serves during the handover, and does not wait for a group that no other voter can lead. If the timeout
// expires, the node only logs a warning.
func (h *host) CloseGracefully(timeout time.Duration) error {
	// The request fails only if the timeout expires or the node is already closed.
	_ = h.await(context.Background(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_node_hand_over(n, cMicroseconds(max(timeout, 0)), r)
	})

	return h.Close()
}

// Port returns the port that all cores of the node share.
func (h *host) Port() int { return h.port }

// SetDraining starts or stops handing this node's leaderships to other voters. Close waits up to five seconds
// for that. CloseGracefully does both with your own timeout.
func (h *host) SetDraining(draining bool) error {
	return h.use(func(n *C.raftyard_node) C.raftyard_code { return C.raftyard_node_set_draining(n, C.bool(draining)) })
}

// LimitSnapshots limits the bandwidth of the snapshots that this node sends, and separately of those that it receives.
func (h *host) LimitSnapshots(bytesPerSecond uint64) error {
	return h.use(func(n *C.raftyard_node) C.raftyard_code {
		return C.raftyard_node_limit_snapshots(n, u64(bytesPerSecond))
	})
}

// ReplaceTLS replaces the certificates without a restart. After an error, the node keeps the old certificates.
func (h *host) ReplaceTLS(tls TLS) error {
	return h.use(func(n *C.raftyard_node) C.raftyard_code {
		return C.raftyard_node_replace_tls(n, cBytes(tls.Authorities), cBytes(tls.Certificate), cBytes(tls.Key))
	})
}

// Groups returns the status of all groups on this node.
func (h *host) Groups(ctx context.Context) ([]GroupStatus, error) {
	return asStatuses.await(ctx, h, func(n *C.raftyard_node, r C.raftyard_reply) { C.raftyard_node_statuses(n, false, r) })
}

// UnhealthyGroups returns the status of the groups on this node that need attention.
func (h *host) UnhealthyGroups(ctx context.Context) ([]GroupStatus, error) {
	return asStatuses.await(ctx, h, func(n *C.raftyard_node, r C.raftyard_reply) { C.raftyard_node_statuses(n, true, r) })
}

// Metrics returns the metrics of the node and of its cluster, as OpenMetrics text.
func (h *host) Metrics(ctx context.Context) ([]byte, error) {
	return asData.await(ctx, h, func(n *C.raftyard_node, r C.raftyard_reply) { C.raftyard_node_metrics(n, r) })
}

// Events returns the node's future events. The channel is closed when ctx ends or the node closes. A slow reader never
// delays the node, and receives [EventMissed].
func (h *host) Events(ctx context.Context) (<-chan Event, error) {
	events := make(chan Event)
	start := func(n *C.raftyard_node, q *C.raftyard_queue) C.raftyard_code {
		return C.raftyard_node_subscribe_events(n, q, 0)
	}
	receive := func(item *C.raftyard_result) {
		select {
		case events <- goEvent(item.event):
		case <-ctx.Done():
		case <-h.lifetime.Done():
		}
	}
	if err := h.subscribe(ctx, start, receive, func() { close(events) }); err != nil {
		return nil, err
	}
	return events, nil
}

type page struct {
	status      int
	contentType string
	body        []byte
}

var asPage = resultsAs(func(r *C.raftyard_result) page { return page{int(r.number), C.GoString(r.message), goBytes(r.data)} })

// ServeHTTP serves a status page at "/" and the metrics at "/metrics". A [Cluster] also serves "/node", the probes
// "/livez" and "/readyz", and "/command" for `raftyard partitions`.
// Commands that change the cluster need the option "admin_token".
func (h *host) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	var body []byte
	method, path, authorization := request.Method, request.URL.RequestURI(), request.Header.Get("Authorization")
	err := checkStrings([]string{method, path, authorization})
	if err == nil && request.Body != nil {
		body, err = io.ReadAll(http.MaxBytesReader(w, request.Body, httpBodyBytesMax))
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	response, err := asPage.await(request.Context(), h, func(n *C.raftyard_node, r C.raftyard_reply) {
		var header *C.char
		if authorization != "" {
			header = cString(authorization)
		}
		C.raftyard_node_http(n, cString(method), cString(path), header, cBytes(body), r)
	})
	if err != nil {
		status := http.StatusServiceUnavailable
		if errors.Is(err, ErrInvalidArgument) {
			status = http.StatusBadRequest
		}
		http.Error(w, err.Error(), status)
		return
	}
	w.Header().Set("Content-Type", response.contentType)
	w.WriteHeader(response.status)
	_, _ = w.Write(response.body)
}

// use is like check, for a function that needs the node.
func (h *host) use(function func(*C.raftyard_node) C.raftyard_code, texts ...string) error {
	return h.shards.first().use(function, texts...)
}

// useBlocking is like use, for a function that may block until the node shuts down. It holds no lock meanwhile, because
// Close needs that lock before the shutdown.
func (h *host) useBlocking(function func(*C.raftyard_node) C.raftyard_code) error {
	var borrowed *C.raftyard_node
	err := h.use(func(n *C.raftyard_node) C.raftyard_code {
		borrowed = n
		h.blockingCalls.Add(1)
		return C.RAFTYARD_OK
	})
	if err != nil {
		return err
	}

	defer h.blockingCalls.Done()
	return check(func() C.raftyard_code { return function(borrowed) })
}

// send starts an infrequent request, which may depend on the earlier proposals for any group.
func (h *host) send(to receiver, l *limits, send sender, texts []string) error {
	if err := checkStrings(texts); err != nil {
		return err
	}

	h.shards.flush()
	return h.shards.first().send(to, l, send)
}

// await waits for a request that returns no value.
func (h *host) await(ctx context.Context, send sender, texts ...string) error {
	_, err := asNothing.await(ctx, h, send, texts...)
	return err
}

type subscriber func(*C.raftyard_node, *C.raftyard_queue) C.raftyard_code

// subscribe starts a subscription that also ends when the node closes.
func (h *host) subscribe(ctx context.Context, start subscriber, receive func(*C.raftyard_result), ended func()) error {
	if err := ctx.Err(); err != nil {
		return contextError(err, false)
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(h.lifetime, cancel)
	end := func() {
		stop()
		cancel()
		ended()
	}
	err := subscribe(ctx, func(q *C.raftyard_queue) error {
		return h.use(func(n *C.raftyard_node) C.raftyard_code { return start(n, q) })
	}, receive, end)
	if err != nil {
		end()
	}
	return err
}
