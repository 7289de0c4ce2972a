package link

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"holdfast/internal/network/identity"
)

// errTooManyConns means that a connection was closed to leave capacity for others.
var errTooManyConns = errors.New("too many connections")

// reasons lists the errors that Mux.rejections distinguishes.
var reasons = []error{
	identity.ErrForeign, identity.ErrExpired, identity.ErrNotNode, identity.ErrRevoked, identity.ErrProtocol,
	identity.ErrRefused, identity.ErrOldKeys, identity.ErrNewKeys, errTooManyConns, context.DeadlineExceeded,
}

// reason describes an error in terms that are useful to an administrator.
func reason(err error) string {
	var header tls.RecordHeaderError
	var timeout net.Error
	switch {
	case errors.As(err, &header):
		return "it does not speak TLS, so it is not a Holdfast node; " +
			"is an NFS client or a browser pointed at this port?"
	case errors.As(err, &timeout) && timeout.Timeout():
		return "it did not finish the TLS handshake in time"
	}
	return identity.Explain(err, "this protocol").Error()
}
