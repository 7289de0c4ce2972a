package idmap

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"strconv"
	"strings"

	"holdfast/internal/wire/rpc"
)

// Rule maps Kerberos principals to a user.
type Rule struct {
	pattern  string
	user     string // a name, or "*"; "" if the IDs are given
	uid, gid uint32
}

// ParseRule parses PATTERN=USER. PATTERN is a principal with its realm, in which * stands for any
// characters except a slash. USER is a name, UID:GID, or * for the principal's first component.
func ParseRule(text string) (Rule, error) {
	pattern, user, _ := strings.Cut(text, "=")
	if _, err := path.Match(pattern, ""); err != nil || !strings.Contains(pattern, "@") || user == "" || strings.ContainsAny(text, " \t\\") {
		return Rule{}, fmt.Errorf("%q is not PRINCIPAL@REALM=USER, such as host/*@EXAMPLE.COM=backup", text)
	}
	uid, gid, numeric := strings.Cut(user, ":")
	if !numeric && isName(user) {
		return Rule{pattern: pattern, user: user}, nil
	}
	u, uidErr := strconv.ParseUint(uid, 10, 32)
	g, gidErr := strconv.ParseUint(gid, 10, 32)
	if uidErr != nil || gidErr != nil || u == rpc.NoID || g == rpc.NoID {
		return Rule{}, fmt.Errorf("%q: the user must be a name, *, or numbers as in 1000:100", text)
	}
	return Rule{pattern: pattern, uid: uint32(u), gid: uint32(g)}, nil
}

// isName reports whether getent(1) would look up s as a name. It takes 0 and +0 for root.
func isName(s string) bool {
	return len(s) <= maxName && strings.Trim(s, "0123456789+- ") != "" && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' })
}

// Identify sets the IDs of a caller that Kerberos has authenticated to a service in realm. It never
// blocks. The first rule that matches decides. Without one, NAME@REALM is the user of that name or,
// in the service's own realm, the user NAME. The IDs of all other principals, such as those of
// machines, stay rpc.NoID.
//
// known is false if the name service has not answered. If pending is not nil, it is closed when
// the lookup has finished. The caller must not modify the groups.
func (t *Table) Identify(client netip.Addr, rules []Rule, realm string, a *rpc.Auth) (known bool, pending <-chan struct{}) {
	if strings.Contains(a.Principal, `\`) { // it could pass for another principal
		return true, nil
	}
	name, ownRealm, _ := strings.Cut(a.Principal, "@")
	first, _, isService := strings.Cut(name, "/")
	q := query{account: true, name: a.Principal}
	switch r := match(rules, a.Principal); {
	case r == nil && isService:
		return true, nil
	case r == nil && ownRealm == realm && isName(name):
		q.alias = name
	case r == nil:
	case r.user == "":
		a.UID, a.GID = r.uid, r.gid
		return true, nil
	case r.user == "*":
		q.name = first
	default:
		q.name = r.user
	}
	if !isName(q.name) {
		return true, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	ids, pending := t.answerLocked(client, q)
	if ids != nil {
		a.UID, a.GID, a.Groups = ids[0], ids[1], ids[2:]
		return true, nil
	}
	u := t.users[q]
	return u != nil && u.absent, pending
}

func match(rules []Rule, principal string) *Rule {
	for i := range rules {
		if ok, _ := path.Match(rules[i].pattern, principal); ok { // ParseRule has checked the pattern
			return &rules[i]
		}
	}
	return nil
}

// lookupAccount returns the UID, the GID and the groups of a user, or nil if there is no such user.
func lookupAccount(ctx context.Context, q query) ([]uint32, error) {
	args := []string{"--", "passwd", q.name}
	if q.alias != "" {
		args = append(args, q.alias)
	}
	out, err := run(ctx, 2, "getent", args...)
	line, _, _ := strings.Cut(out, "\n")
	if err != nil || line == "" {
		return nil, err
	}
	fields := append(strings.Split(line, ":"), "", "", "")
	uid, uidErr := strconv.ParseUint(fields[2], 10, 32)
	gid, gidErr := strconv.ParseUint(fields[3], 10, 32)
	if uidErr != nil || gidErr != nil {
		return nil, fmt.Errorf("getent printed no IDs for the user %s", q.name)
	}
	if out, err = run(ctx, -2, "id", "-G", "--", fields[0]); err != nil { // no exit code is harmless
		return nil, err
	}
	groups, err := parse(out)
	if err != nil {
		return nil, err
	}
	return append([]uint32{uint32(uid), uint32(gid)}, groups...), nil
}
