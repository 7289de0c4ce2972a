package identity

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"reflect"
)

var (
	// ErrRefused is wrapped in the error returned when the peer rejects our identity or protocol.
	ErrRefused = errors.New("the peer refused the connection")
	// ErrCertificate is wrapped together with ErrRefused if our certificate was the cause.
	ErrCertificate = errors.New("it does not accept our certificate")
)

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

	value := reflect.ValueOf(remote.Err)
	if value.Kind() != reflect.Uint8 {
		return 0, false
	}
	return uint8(value.Uint()), true
}

// Explain adds an explanation to a TLS alert from the peer. With TLS 1.3, a client learns whether
// the server accepted its certificate only when it reads. proto is the protocol to name in the
// explanation. A peer that does not speak TLS is explained too, and any other error is returned
// unchanged.
func Explain(err error, proto string) error {
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return fmt.Errorf("the peer does not speak TLS, so it is not a Holdfast node: %w", err)
	}

	alert, ok := alertOf(err)
	if !ok {
		return err
	}

	switch alert {
	case alertBadCertificate, alertUnsupportedCert, alertCertificateRevoked, alertCertificateExpired,
		alertCertificateUnknown, alertUnknownCA, alertCertificateRequired:
		return fmt.Errorf("%w: %w; its log gives the reason: expired by its clock, revoked, not in its records, "+
			"from another cluster, or of a type that may not use %s (%w)",
			ErrRefused, ErrCertificate, proto, err)
	case alertNoProtocol:
		return fmt.Errorf("%w: it does not serve %s: it is running another release or is still starting (%w)",
			ErrRefused, proto, err)
	}
	return fmt.Errorf("%w (%w)", ErrRefused, err)
}

// RefuseWitness returns an error if the peer is a witness. A caller that accepts any node needs
// this check, or a witness that intercepts the connection could pose as a data node.
func (p Peer) RefuseWitness() error {
	if p.Node&witnessBit != 0 {
		return fmt.Errorf("node %s at that address is a witness: specify a data node", p.Name)
	}
	return nil
}
