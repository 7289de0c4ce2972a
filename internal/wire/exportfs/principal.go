package exportfs

import (
	"fmt"
	"math"
	"path"
	"strconv"
	"strings"
)

// MaxUserName is the maximum length of a name in bytes, including its domain.
const MaxUserName = 320

// Principal maps Kerberos principals to a user.
type Principal struct {
	Pattern  string
	User     string // a name, or "*"; "" if the IDs are given
	UID, GID uint32
}

// ParsePrincipal parses PATTERN=USER. PATTERN is a principal with its realm, in which * stands for
// any characters except a slash. USER is a name, UID:GID, or * for the principal's first component.
func ParsePrincipal(text string) (Principal, error) {
	pattern, user, _ := strings.Cut(text, "=")
	if _, err := path.Match(pattern, ""); err != nil || !strings.Contains(pattern, "@") || user == "" || strings.ContainsAny(text, " \t\\") {
		return Principal{}, fmt.Errorf("%q is not PRINCIPAL@REALM=USER, such as host/*@EXAMPLE.COM=backup", text)
	}
	uid, gid, numeric := strings.Cut(user, ":")
	if !numeric && IsUserName(user) {
		return Principal{Pattern: pattern, User: user}, nil
	}
	u, uidErr := strconv.ParseUint(uid, 10, 32)
	g, gidErr := strconv.ParseUint(gid, 10, 32)
	if uidErr != nil || gidErr != nil || u == math.MaxUint32 || g == math.MaxUint32 {
		return Principal{}, fmt.Errorf("%q: the user must be a name, *, or numbers as in 1000:100", text)
	}
	return Principal{Pattern: pattern, UID: uint32(u), GID: uint32(g)}, nil
}

// IsUserName reports whether getent(1) would look up s as a name. It takes 0 and +0 for root.
func IsUserName(s string) bool {
	return len(s) <= MaxUserName && strings.Trim(s, "0123456789+- ") != "" && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' })
}
