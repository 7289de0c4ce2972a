package forward

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func encode(t testing.TB, h Header) []byte {
	t.Helper()
	b, err := h.AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

var (
	header4 = Header{
		Volume: testVolume,
		Client: netip.MustParseAddrPort("192.0.2.1:1023"),
		Local:  netip.MustParseAddrPort("192.0.2.2:2049"),
	}
	header6 = Header{
		Volume: 1 << 40,
		Client: netip.MustParseAddrPort("[2001:db8::1]:700"),
		Local:  netip.MustParseAddrPort("[2001:db8::2]:2049"),
	}
)

func TestHeader(t *testing.T) {
	for _, h := range []Header{header4, header6} {
		b := encode(t, h)
		r := bytes.NewReader(append(b, "and more"...))
		if got, err := readHeader(r); err != nil || got != h {
			t.Errorf("read back as %+v, %v; want %+v", got, err, h)
		}
		if r.Len() != len("and more") {
			t.Errorf("%d bytes are left after the header, want %d", r.Len(), len("and more"))
		}

		for n := range len(b) {
			if _, err := readHeader(bytes.NewReader(b[:n])); err == nil {
				t.Errorf("the first %d of a header's %d bytes were accepted, want an error", n, len(b))
			}
		}
	}

	// Other releases rely on this format.
	const want = "02" + "0000000000000007" + "0d0a0d0a000d0a515549540a" + "21210024" +
		"00000000000000000000ffffc0000201" + "00000000000000000000ffffc0000202" + "03ff0801"
	if got := hex.EncodeToString(encode(t, header4)); got != want {
		t.Errorf("encoded as %s, want %s", got, want)
	}

	if _, err := (Header{Client: header4.Client}).AppendBinary(nil); err == nil {
		t.Error("a header without a local address is encoded")
	}

	// An IPv4-mapped address is treated as IPv4.
	mapped := Header{Client: netip.MustParseAddrPort("[::ffff:192.0.2.1]:1"), Local: header4.Local}
	if got, err := readHeader(bytes.NewReader(encode(t, mapped))); err != nil || !got.Client.Addr().Is4() {
		t.Errorf("the client is %v, %v; want an IPv4 address", got.Client, err)
	}

	// Later releases may append fields.
	longer := append(encode(t, header4), 1, 2, 3)
	longer[9+len(signatureV2)+3] += 3
	if got, err := readHeader(bytes.NewReader(longer)); err != nil || got != header4 {
		t.Errorf("with appended fields: got %+v, %v; want %+v", got, err, header4)
	}
}

func FuzzReadHeader(f *testing.F) {
	f.Add(encode(f, header4))
	f.Add(encode(f, header6))
	f.Fuzz(func(t *testing.T, in []byte) {
		h, err := readHeader(bytes.NewReader(in))
		if err != nil {
			return
		}

		if again, err := readHeader(bytes.NewReader(encode(t, h))); err != nil || again != h {
			t.Errorf("read back as %+v, %v; want %+v", again, err, h)
		}
	})
}

// TestReceiverRefuses checks the reply to a refused stream, and that the stream is then closed.
func TestReceiverRefuses(t *testing.T) {
	other := header4
	other.Volume++
	badVersion := encode(t, header4)
	badVersion[0]++
	noClient := encode(t, header4)
	noClient[9+len(signatureV2)] = 0x20 // LOCAL

	tests := []struct {
		name string
		in   []byte
		want status
	}{
		{"not serving", encode(t, other), statusNotServing},
		{"rubbish", []byte("GET / HTTP/1.1\r\n"), statusBadHeader},
		{"version", badVersion, statusBadHeader},
		{"silence", []byte{headerVersion}, statusBadHeader},
		{"no client", noClient, statusBadHeader},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := NewReceiver(ReceiverConfig{
					HeaderTimeout: 50 * time.Millisecond, Log: quiet(),
					Server: func(volume uint64) func(context.Context, net.Conn) {
						if volume == testVolume {
							return func(context.Context, net.Conn) { t.Error("the stream was served, want a refusal") }
						}
						return nil
					},
				})
				a, b := net.Pipe()
				run(t, func(ctx context.Context) error {
					r.ServeConn(ctx, b)
					return nil
				})
				go func() { _, _ = a.Write(tt.in) }()

				got, err := io.ReadAll(a)
				if err != nil || len(got) != 1 || status(got[0]) != tt.want {
					t.Errorf("answered %v, %v; want status %d", got, err, tt.want)
				}
			})
		})
	}
}

// TestReceiverShutdown checks that streams that have not sent a header do not delay shutdown.
func TestReceiverShutdown(t *testing.T) {
	r := NewReceiver(ReceiverConfig{HeaderTimeout: time.Hour, Log: quiet()})
	a, b := net.Pipe()
	stop := run(t, func(ctx context.Context) error {
		r.ServeConn(ctx, b)
		return nil
	})
	if _, err := a.Write([]byte{headerVersion}); err != nil {
		t.Fatal(err)
	}

	stop()
	if _, err := a.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the stream ended with %v, want EOF", err)
	}
}
