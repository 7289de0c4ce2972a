package identity

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"strings"
	"testing"
)

func TestToken(t *testing.T) {
	ca := testCA(t)
	token := NewToken(ca.Certificate)
	other := NewToken(ca.Certificate)
	if token.ID == other.ID || token.Secret == other.Secret {
		t.Error("two tokens are alike")
	}
	if token.Pin != sha256.Sum256(ca.Certificate.Raw) {
		t.Error("the pin is not the CA's")
	}

	s := token.String()
	if !strings.HasPrefix(s, "hf1-") || strings.ContainsAny(s, " \n=/+") {
		t.Errorf("the token is written as %q, want the prefix hf1- and no white space, =, / or +", s)
	}
	for _, written := range []string{s, " " + s + "\n", strings.ToUpper(s)} {
		if again, err := ParseToken(written); err != nil || again != token {
			t.Errorf("%q is read as %+v, %v; want %+v", written, again, err, token)
		}
	}

	if bytes.Equal(token.Hash(), other.Hash()) {
		t.Error("two tokens have one hash")
	}
}

func TestBadTokens(t *testing.T) {
	s := NewToken(testCA(t).Certificate).String()

	// The changed character must stay within the token's alphabet.
	changed := []byte(s)
	changed[40]++
	if strings.ContainsRune("ilou{:", rune(changed[40])) {
		changed[40] = 'a'
	}

	for name, test := range map[string]struct{ token, want string }{
		"empty":          {" ", "empty"},
		"something else": {"swordfish", "does not start"},
		"next release":   {"hf2-" + s[4:], "another release"},
		"truncated":      {s[:len(s)-1], "truncated"},
		"prefix only":    {"hf1-", "truncated"},
		"twice":          {s + s, "too many"},
		"changed":        {string(changed), "was changed"},
		"odd character":  {s[:40] + "!" + s[41:], "invalid characters"},
	} {
		_, err := ParseToken(test.token)
		if !errors.Is(err, ErrBadToken) || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want ErrBadToken with %q", name, err, test.want)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	s := NewToken(testCA(f).Certificate).String()
	f.Add(s)
	f.Add(s[:20])
	f.Add(strings.ToUpper(s) + " ")

	f.Fuzz(func(t *testing.T, text string) {
		token, err := ParseToken(text)
		if err != nil {
			if !errors.Is(err, ErrBadToken) {
				t.Errorf("%q: got %v, want ErrBadToken", text, err)
			}
			return
		}

		written := token.String()
		if again, err := ParseToken(written); err != nil || again != token {
			t.Errorf("%q is read as %+v, %v; want %+v", written, again, err, token)
		}
		if want := strings.ToLower(strings.TrimSpace(text)); written != want {
			t.Errorf("%q is written as %q, want %q", text, written, want)
		}
	})
}
