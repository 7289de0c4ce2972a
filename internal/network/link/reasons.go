package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"reflect"

	"holdfast/internal/network/identity"
)

// ErrRefused is wrapped in the error returned when the peer rejects our identity or protocol. If
// our certificate was the cause, the error also wraps ErrCertificate.
var (
	ErrRefused     = errors.New("the peer refused the connection")
	ErrCertificate = errors.New("it does not accept our certificate")
)

// errTooManyConns means that a connection was closed to leave capacity for others.
var errTooManyConns = errors.New("too many connections")

// reasons lists the errors that Mux.complaints distinguishes.
var reasons = []error{
	identity.ErrForeign, identity.ErrExpired, identity.ErrNotNode, identity.ErrRevoked, identity.ErrProtocol,
	ErrRefused, errTooManyConns, context.DeadlineExceeded,
}

// reason describes an error in terms that are useful to an administrator.
func reason(err error) string {
	var header tls.RecordHeaderError
	var timeout net.Error
	switch {
	case errors.As(err, &header):
		return "it does not speak TLS, so it is not a Holdfast node; is an NFS client or a browser pointed at this port?"
	case errors.As(err, &timeout) && timeout.Timeout():
		return "it did not finish the TLS handshake in time"
	}
	return explain(err, "this protocol").Error()
}

// TLS alerts (RFC 8446, section 6).
const (
	alertBadCertificate      = 42
	alertUnsupportedCert     = 43
	alertCertificateRevoked  = 44
	alertCertificateExpired  = 45
	alertCertificateUnknown  = 46
	alertUnknownCA           = 48
	alertCertificateRequired = 116
	alertNoProtocol          = 120
)

// alertOf returns the alert with which the peer closed a connection. Package tls does not export
// the alert's type, but its value is the number from the RFC.
func alertOf(err error) (alert uint8, ok bool) {
	var remote *net.OpError
	if !errors.As(err, &remote) || remote.Op != "remote error" {
		return 0, false
	}
	v := reflect.ValueOf(remote.Err)
	if v.Kind() != reflect.Uint8 {
		return 0, false
	}
	return uint8(v.Uint()), true
}

// explain adds an explanation to a TLS alert from the peer. With TLS 1.3, a client learns whether
// the server accepted its certificate only when it reads.
func explain(err error, proto string) error {
	alert, ok := alertOf(err)
	if !ok {
		return err
	}
	switch alert {
	case alertBadCertificate, alertUnsupportedCert, alertCertificateRevoked, alertCertificateExpired, alertCertificateUnknown,
		alertUnknownCA, alertCertificateRequired:
		return fmt.Errorf("%w: %w; its log gives the reason: expired, revoked, from another cluster, or of a type that may not use %s (%w)",
			ErrRefused, ErrCertificate, proto, err)
	case alertNoProtocol:
		return fmt.Errorf("%w: it does not serve %s: it is running another release or is still starting (%w)", ErrRefused, proto, err)
	}
	return fmt.Errorf("%w (%w)", ErrRefused, err)
}
