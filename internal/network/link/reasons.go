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

// ErrRefused is what errors.Is finds in the error of a connection that the other side ended because
// of who we are or what we want; ErrCertificate, too, if it was for our certificate.
var (
	ErrRefused     = errors.New("the other side refuses the connection")
	ErrCertificate = errors.New("it does not accept our certificate")
)

// errCrowd ends a connection that makes room for others.
var errCrowd = errors.New("there are too many connections")

// reasons are what complaints tells apart.
var reasons = []error{
	identity.ErrForeign, identity.ErrExpired, identity.ErrNotNode, identity.ErrRevoked, identity.ErrProtocol,
	ErrRefused, errCrowd, context.DeadlineExceeded,
}

// reason returns what a person can make use of.
func reason(err error) string {
	var header tls.RecordHeaderError
	var timeout net.Error
	switch {
	case errors.As(err, &header):
		return "it does not speak TLS, so it is no Holdfast node; is an NFS client or a browser told this port?"
	case errors.As(err, &timeout) && timeout.Timeout():
		return "it did not finish the TLS handshake in time"
	}
	return explain(err, "this protocol").Error()
}

// Alerts of TLS (RFC 8446, section 6).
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

// alertOf returns the alert with which the other side ended a connection. The type of it in package
// tls is not exported, its number is that of the RFC.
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

// explain adds to the TLS alert of the other side what it means. With TLS 1.3 a client has the
// server's verdict on its certificate only when it reads.
func explain(err error, proto string) error {
	alert, ok := alertOf(err)
	if !ok {
		return err
	}
	switch alert {
	case alertBadCertificate, alertUnsupportedCert, alertCertificateRevoked, alertCertificateExpired, alertCertificateUnknown,
		alertUnknownCA, alertCertificateRequired:
		return fmt.Errorf("%w: %w, and its log says why: expired, revoked, of another cluster, or not of a kind that may use %s (%w)",
			ErrRefused, ErrCertificate, proto, err)
	case alertNoProtocol:
		return fmt.Errorf("%w: it does not serve %s: it is another release, or has not got that far in starting (%w)", ErrRefused, proto, err)
	}
	return fmt.Errorf("%w (%w)", ErrRefused, err)
}
