package idmap

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"strconv"
	"strings"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// Identify sets the IDs of a caller that Kerberos has authenticated to a service in realm. It never
// blocks. The first rule that matches decides. Without one, NAME@REALM is the user of that name or,
// in the service's own realm, the user NAME. The IDs of all other principals, such as those of
// machines, stay rpc.NoID.
//
// known is false if the name service has not answered. If pending is not nil, it is closed when
// the lookup has finished. The caller must not modify the groups.
func (t *Table) Identify(client netip.Addr, rules []exportfs.Principal, realm string, a *rpc.Auth) (known bool, pending <-chan struct{}) {
	if strings.Contains(a.Principal, `\`) { // it could pass for another principal
		return true, nil
	}
	name, ownRealm, _ := strings.Cut(a.Principal, "@")
	first, _, isService := strings.Cut(name, "/")
	q := query{account: true, name: a.Principal}
	switch r := match(rules, a.Principal); {
	case r == nil && isService:
		return true, nil
	case r == nil && ownRealm == realm && exportfs.IsUserName(name):
		q.alias = name
	case r == nil:
	case r.User == "":
		a.UID = r.UID
		a.GID = r.GID
		return true, nil
	case r.User == "*":
		q.name = first
	default:
		q.name = r.User
	}
	if !exportfs.IsUserName(q.name) {
		return true, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	ids, pending := t.answerLocked(client, q)
	if ids != nil {
		a.UID = ids[0]
		a.GID = ids[1]
		a.Groups = ids[2:]
		return true, nil
	}
	u := t.users[q]
	return u != nil && u.absent, pending
}

func match(rules []exportfs.Principal, principal string) *exportfs.Principal {
	for i := range rules {
		if ok, _ := path.Match(rules[i].Pattern, principal); ok { // exportfs.ParsePrincipal has checked the pattern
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
