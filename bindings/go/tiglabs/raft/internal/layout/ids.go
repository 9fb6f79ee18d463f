package layout

import (
	"crypto/rand"
	"encoding/binary"
	"math"
)

// Each log is a node of the library. Its id consists of a prefix (12 bits), a random tag (20 bits) and the NodeID of
// its server (32 bits). The tag 0 is the library's placeholder. A plain log has the NodeID itself as its id.
const (
	idPrefix = 0x7d1
	tagMax   = 1<<20 - 1
)

// Server returns the application's NodeID for a log or a placeholder.
func Server(log uint64) uint64 {
	if IsPlain(log) {
		return log
	}
	return log & math.MaxUint32
}

// IsPlain reports whether an id is a NodeID.
func IsPlain(log uint64) bool { return log>>52 != idPrefix }

// IsWide reports whether a NodeID leaves no space for a tag. Such a server has only a plain log.
func IsWide(server uint64) bool { return server > math.MaxUint32 }

// Placeholder returns the id for a member whose log is not known yet.
func Placeholder(server uint64) uint64 {
	if IsWide(server) {
		return server
	}
	return idPrefix<<52 | server
}

// IsPlaceholder reports whether an id stands for any log of a server.
func IsPlaceholder(log uint64) bool { return log>>32 == idPrefix<<20 }

// NewID returns the id for a new log. If an id repeats, the peers that know the earlier log reject the new log.
func NewID(server uint64) uint64 {
	if IsWide(server) {
		return server
	}
	return Placeholder(server) | (Random()%tagMax+1)<<32
}

// Random returns a number that no other process or installation is likely to choose.
func Random() uint64 {
	var bytes [8]byte
	rand.Read(bytes[:]) // This never fails.
	return binary.BigEndian.Uint64(bytes[:])
}
