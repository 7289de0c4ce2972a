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
	const size, rdattrError, acl, mode, modeSetMasked, modeUmask = 4, 11, 12, 33, 74, 81
	when := list{uint64(1e9), 5}
	// These are all writable attributes (RFC 8881 sections 5.6 and 5.7, RFC 7862, RFC 8275 and RFC
	// 9754). One without a value fails the test as soon as it is advertised.
	writable := map[int]list{
		size: {one}, acl: {1, 0, 0, 0x67, "OWNER@"}, mode: {0o640},
		36: {"7"}, 37: {"8"}, // owner and group
		48: {1, when}, 50: when, 54: {1, when}, // the times of access, creation and modification
		modeSetMasked: {0o600, 0o700}, modeUmask: {0o666, 0o022},
		14: nil, 25: nil, 32: nil, 46: nil, 49: nil, 58: nil, 59: nil,
		63: nil, 70: nil, 72: nil, 73: nil, 80: nil, 84: nil, 85: nil,
	}
	writeOnly := map[int]bool{48: true, 54: true, modeSetMasked: true, modeUmask: true}

	readBitmap := func(d *xdr.Decoder) (bits []int) {
		for word := range int(d.Uint32()) {
			mask := d.Uint32()
			for i := range 32 {
				if mask>>i&1 != 0 {
					bits = append(bits, 32*word+i)
				}
			}
		}
		return bits
	}

	for minor := range lastOperation {
		scene := newScene(t, minor, caller(rpc.AuthSys, 0))
		get := func(fh string, attr int) []byte {
			d := scene.ok(scene.on(fh, op4GetAttr, bitmap(attr)))
			bits := readBitmap(d)
			value := d.Opaque(4096)
			if len(bits) != 1 || len(value) == 0 {
				t.Errorf("minor version %d: attribute %d is missing", minor, attr)
			}
			return value
		}

		pseudo := scene.ok(scene.call4(list{op4PutRootFH}, list{op4GetFH})).String(128)
		for _, attr := range readBitmap(xdr.NewDecoder(get(scene.root, 0))) {
			for _, fh := range []string{pseudo, scene.root, scene.file, scene.link, scene.old} {
				if !writeOnly[attr] && attr != rdattrError { // it is only for READDIR
					scene.ok(scene.on(fh, op4Verify, attribute(attr, get(fh, attr))))
				}
			}

			value, ok := writable[attr]
			if !ok {
				continue
			}
			attrs := attribute(attr, value)
			set := func(how, fh string, op ...any) {
				ops := list{list{op4PutFH, fh}, list(op)}
				modeOfLink := attr == mode && how == "link"
				if !writeOnly[attr] && attr != acl && !modeOfLink {
					ops = append(ops, list{op4Verify, attrs})
				}
				if status, _ := scene.call4(ops...); status != nfsstatus.OK {
					t.Errorf("minor version %d: attribute %d in %s: got %v, want OK", minor, attr, how, status)
				}
			}

			if attr != modeUmask {
				set("SETATTR", scene.file, op4SetAttr, noStateid, attrs)
			}
			for how, createHow := range map[string]list{"UNCHECKED4": {0}, "GUARDED4": {1}, "EXCLUSIVE4_1": {3, one}} {
				name := fmt.Sprint(how, attr)
				inThisVersion := minor > 0 || how != "EXCLUSIVE4_1"
				if attr != modeSetMasked && inThisVersion {
					set(how, scene.dir, op4Open, 0, 3, 0, scene.client, name, 1, createHow, attrs, 0, name)
				}
			}
			for how, typ := range map[string]list{
				"directory": {2},
				"device":    {4, 1, 3},
				"link":      {5, "f"},
				"socket":    {6},
				"FIFO":      {7},
			} {
				if attr != modeSetMasked && attr != size {
					set(how, scene.dir, op4Create, typ, fmt.Sprint(how, attr), attrs)
				}
			}
		}
	}
}

// TestOwnerNames uses a name service whose every answer takes a wait.
func TestOwnerNames(t *testing.T) {
	owners := bitmap(36, 37)
	for minor := range lastOperation {
		scene := newScene(t, minor, caller(rpc.AuthKrb5, 7))
		scene.domain = "example.com"
		asked := map[nfs4.Owner]int{}
		scene.g.cfg.LookUpOwner = func(_ netip.Addr, text string, group bool) (string, <-chan struct{}) {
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
			got := scene.ok(scene.call4(list{op4PutFH, fh}, op, list{op4GetAttr, attrs})).Rest()
			if !bytes.Contains(got, want.bytes()) {
				t.Errorf("minor version %d: got the results %q, want them to contain %q", minor, got, want)
			}
		}

		alice := list{"alice@example.com", "staff@other.org@example.com"}
		check(alice, scene.root, list{op4Lookup, "f"}, owners)
		check(alice, scene.root, list{op4Readdir, zero, zero, 4096, 4096, owners}, 0)
		check(alice, scene.root, list{op4Create, 2, "new", 0, 0}, owners)
		check(list{"1234@example.com"}, scene.file, list{op4SetAttr, noStateid, attribute(12, 1, 0, 0, 1, "1234@x")},
			bitmap(12))

		scene.auth = caller(rpc.AuthKrb5, 0)
		check(alice, scene.root, list{op4Open, 0, 1, 0, scene.client, "p", 0, 0, "f"}, owners)
		check(list{"1234@example.com"}, scene.file, list{op4SetAttr, noStateid, attribute(36, "1234@x")}, owners)
		check(list{"0", "0"}, scene.root, list{op4SaveFH}, owners)

		scene.auth = caller(rpc.AuthSys, 0)
		check(list{"5000", "7"}, scene.file, list{op4SaveFH}, owners)
	}
}
