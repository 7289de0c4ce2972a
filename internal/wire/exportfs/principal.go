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
	_, err := path.Match(pattern, "") // only to check the syntax
	validPattern := err == nil && strings.Contains(pattern, "@")
	if !validPattern || user == "" || strings.ContainsAny(text, " \t\\") {
		return Principal{}, fmt.Errorf("%q is not PRINCIPAL@REALM=USER, such as host/*@EXAMPLE.COM=backup", text)
	}

	uidText, gidText, numeric := strings.Cut(user, ":")
	if !numeric && IsUserName(user) {
		return Principal{Pattern: pattern, User: user}, nil
	}

	uid, uidErr := strconv.ParseUint(uidText, 10, 32)
	gid, gidErr := strconv.ParseUint(gidText, 10, 32)
	reserved := uid == math.MaxUint32 || gid == math.MaxUint32 // rpc.NoID
	if uidErr != nil || gidErr != nil || reserved {
		return Principal{}, fmt.Errorf("%q: the user must be a name, *, or numbers as in 1000:100", text)
	}
	return Principal{Pattern: pattern, UID: uint32(uid), GID: uint32(gid)}, nil
}

// IsUserName reports whether getent(1) would look up s as a name. getent takes anything numeric for
// an ID, so that the names "0" and "+0" would become root.
func IsUserName(s string) bool {
	if len(s) > MaxUserName {
		return false
	}

	numeric := strings.Trim(s, "0123456789+- ") == ""
	hasControl := strings.ContainsFunc(s, func(r rune) bool { return r < ' ' })
	return !numeric && !hasControl
}
