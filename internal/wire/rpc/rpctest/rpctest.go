// Package rpctest helps tests to construct RPC calls.
package rpctest

import "holdfast/internal/wire/rpc"

// MustParse returns the call in record. It panics if record is not a valid call.
func MustParse(record []byte) (call rpc.Call) {
	if err := rpc.ParseCall(record, &call); err != nil {
		panic(err)
	}
	return call
}
