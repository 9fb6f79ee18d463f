//go:build cgo && linux

package raft

import "net/rpc"

// This file supports servers of release 0.1.5. They send the rejection of an unknown caller as the text of an error,
// and expect the same text.
const errStrangerAsText = rpc.ServerError("the node's resolver does not know this node yet")

// rejectionFor returns the error with which Handle rejects an unknown caller, or nil if an empty reply is enough.
func rejectionFor(request callEnvelope) error {
	if request.ReadsEmptyReply {
		return nil
	}
	return errStrangerAsText
}

// convertRejection replaces the rejection of an older server with errStranger.
func convertRejection(err error) error {
	if err == errStrangerAsText {
		return errStranger
	}
	return err
}
