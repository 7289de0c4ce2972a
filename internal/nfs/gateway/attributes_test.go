package gateway

import (
	"bytes"
	"fmt"
	"net/netip"
	"testing"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// TestAdvertisedAttributes reads and verifies each attribute in supported_attrs, and sets it in
// every way that the RFCs allow.
func TestAdvertisedAttributes(t *testing.T) {
	const size, acl, modeSetMasked, modeUmask = 4, 12, 74, 81
	when := list{uint64(1e9), 5}
	// These are all writable attributes (RFC 8881 sections 5.6 and 5.7, RFC 7862, RFC 8275 and RFC
	// 9754). One without a value fails the test as soon as it is advertised.
	writable := map[int]list{
		size: {one}, acl: {1, 0, 0, 0x67, "OWNER@"}, 33: {0o640}, 36: {"7"}, 37: {"8"}, 48: {1, when}, 50: when, 54: {1, when},
		modeSetMasked: {0o600, 0o700}, modeUmask: {0o666, 0o022},
		14: nil, 25: nil, 32: nil, 46: nil, 49: nil, 58: nil, 59: nil, 63: nil, 70: nil, 72: nil, 73: nil, 80: nil, 84: nil, 85: nil,
	}
	writeOnly := map[int]bool{48: true, 54: true, modeSetMasked: true, modeUmask: true}
	readBitmap := func(d *xdr.Decoder) (bits []int) {
		for word := range int(d.Uint32()) {
			for i, w := 0, d.Uint32(); i < 32; i++ {
				if w>>i&1 != 0 {
					bits = append(bits, 32*word+i)
				}
			}
		}
		return bits
	}
	for minor := range lastOperation {
		s := newScene(t, minor, caller(rpc.AuthSys, 0))
		get := func(fh string, attr int) []byte {
			d := s.ok(s.on(fh, 9, bitmap(attr)))
			bits, value := readBitmap(d), d.Opaque(4096)
			if len(bits) != 1 || len(value) == 0 {
				t.Errorf("minor version %d: attribute %d is missing", minor, attr)
			}
			return value
		}
		pseudo := s.ok(s.call4(list{24}, list{10})).String(128)
		for _, attr := range readBitmap(xdr.NewDecoder(get(s.root, 0))) {
			for _, fh := range []string{pseudo, s.root, s.file, s.link, s.old} {
				if !writeOnly[attr] && attr != 11 { // rdattr_error is only for READDIR
					s.ok(s.on(fh, 37, attribute(attr, get(fh, attr))))
				}
			}
			value, ok := writable[attr]
			if !ok {
				continue
			}
			attrs := attribute(attr, value)
			set := func(how, fh string, op ...any) {
				ops := list{list{22, fh}, list(op)}
				if !writeOnly[attr] && attr != acl && (attr != 33 || how != "link") {
					ops = append(ops, list{37, attrs})
				}
				if st, _ := s.call4(ops...); st != nfsstatus.OK {
					t.Errorf("minor version %d: attribute %d in %s: %v", minor, attr, how, st)
				}
			}
			if attr != modeUmask {
				set("SETATTR", s.file, 34, noStateid, attrs)
			}
			for how, mode := range map[string]list{"UNCHECKED4": {0}, "GUARDED4": {1}, "EXCLUSIVE4_1": {3, one}} {
				if name := fmt.Sprint(how, attr); attr != modeSetMasked && (minor > 0 || len(mode) == 1) {
					set(how, s.dir, 18, 0, 3, 0, s.client, name, 1, mode, attrs, 0, name)
				}
			}
			for how, typ := range map[string]list{"directory": {2}, "device": {4, 1, 3}, "link": {5, "f"}, "socket": {6}, "FIFO": {7}} {
				if attr != modeSetMasked && attr != size {
					set(how, s.dir, 6, typ, fmt.Sprint(how, attr), attrs)
				}
			}
		}
	}
}

// TestOwnerNames uses a name service whose every answer takes a wait.
func TestOwnerNames(t *testing.T) {
	owners := bitmap(36, 37)
	for minor := range lastOperation {
		s := newScene(t, minor, caller(rpc.AuthKrb5, 7))
		s.domain = "example.com"
		asked := map[nfs4.Owner]int{}
		s.g.cfg.LookUpOwner = func(_ netip.Addr, text string, group bool) (string, <-chan struct{}) {
			o := nfs4.Owner{Group: group, Text: text}
			asked[o]++
			if asked[o] == 1 {
				return "", make(chan struct{})
			}
			if group {
				return map[string]string{"7": "staff@other.org"}[text], nil
			}
			return map[string]string{"7": "alice", "5000": "1234", "1234@x": "5000"}[text], nil
		}
		check := func(want list, fh string, op, attrs any) {
			t.Helper()
			clear(asked)
			if got := s.ok(s.call4(list{22, fh}, op, list{9, attrs})).Rest(); !bytes.Contains(got, want.bytes()) {
				t.Errorf("minor version %d: %q lacks %q", minor, got, want)
			}
		}
		alice := list{"alice@example.com", "staff@other.org@example.com"}
		check(alice, s.root, list{15, "f"}, owners)
		check(alice, s.root, list{26, zero, zero, 4096, 4096, owners}, 0)
		check(alice, s.root, list{6, 2, "new", 0, 0}, owners)
		check(list{"1234@example.com"}, s.file, list{34, noStateid, attribute(12, 1, 0, 0, 1, "1234@x")}, bitmap(12))
		s.auth = caller(rpc.AuthKrb5, 0)
		check(alice, s.root, list{18, 0, 1, 0, s.client, "p", 0, 0, "f"}, owners)
		check(list{"1234@example.com"}, s.file, list{34, noStateid, attribute(36, "1234@x")}, owners)
		check(list{"0", "0"}, s.root, list{32}, owners)
		s.auth = caller(rpc.AuthSys, 0)
		check(list{"5000", "7"}, s.file, list{32}, owners)
	}
}
