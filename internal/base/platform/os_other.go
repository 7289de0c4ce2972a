//go:build !linux

package platform

import (
	"errors"
	"net/netip"
)

// CheckPort is only for nodes, which run on Linux.
func (system) CheckPort(netip.AddrPort) error { return errors.ErrUnsupported }
