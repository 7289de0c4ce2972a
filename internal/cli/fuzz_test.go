package cli

import (
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
)

// FuzzParseAdmin fuzzes the parser of certificate files.
func FuzzParseAdmin(f *testing.F) {
	f.Add([]byte("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\nAAAA\n" +
		"-----END PRIVATE KEY-----\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if creds, err := identity.ParseBundle(text); (creds == nil) != (err != nil) {
			t.Errorf("got credentials %v and error %v, want exactly one of them", creds, err)
		}
	})
}

// FuzzParseClient checks that a parsed client can be formatted and parsed again.
func FuzzParseClient(f *testing.F) {
	for _, seed := range []string{"10.0.0.0/24:rw,anonuid=5", "fd00::1:rw", "[fd00::1]", "*.example.com(ro)", "*"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		c, err := config.ParseClient(text)
		if err != nil {
			return
		}

		again, err := config.ParseClient(clientText(c))
		if err != nil || again.Match != c.Match || strings.Join(again.Options, ",") != strings.Join(c.Options, ",") {
			t.Errorf("%q, written as %q and parsed again: got %+v and error %v, want %+v",
				text, clientText(c), again, err, c)
		}
	})
}
