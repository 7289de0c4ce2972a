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

// Identify sets, in auth, the IDs of a caller that Kerberos has authenticated to a service in
// realm. It never blocks. The first of rules that matches the principal decides. If none does,
// NAME@REALM is the user of that name or, in the service's own realm, the user NAME. The IDs of all
// other principals, such as those of machines, stay rpc.NoID.
//
// known is false if the name service has not answered. If pending is not nil, it is closed when
// the lookup has finished. The caller must not modify the groups.
func (t *Table) Identify(
	client netip.Addr, rules []exportfs.Principal, realm string, auth *rpc.Auth,
) (known bool, pending <-chan struct{}) {
	// A principal with escaped characters could pass for another one.
	if strings.Contains(auth.Principal, `\`) {
		return true, nil
	}

	name, callerRealm, _ := strings.Cut(auth.Principal, "@")
	firstComponent, _, isService := strings.Cut(name, "/")

	key := query{account: true, name: auth.Principal}
	rule := match(rules, auth.Principal)
	switch {
	case rule == nil && isService:
		// A principal such as host/NAME is no user, and gets no IDs.
		return true, nil
	case rule == nil:
		if callerRealm == realm && exportfs.IsUserName(name) {
			key.alias = name
		}
	case rule.User == "":
		// The rule gives the IDs as numbers.
		auth.UID = rule.UID
		auth.GID = rule.GID
		return true, nil
	case rule.User == "*":
		key.name = firstComponent
	default:
		key.name = rule.User
	}
	if !exportfs.IsUserName(key.name) {
		return true, nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	ids, pending := t.answerLocked(client, key)
	if ids != nil {
		auth.UID = ids[0]
		auth.GID = ids[1]
		auth.Groups = ids[2:]
		return true, nil
	}

	// "No such user" is an answer too, unlike a lookup that has failed or is pending.
	entry := t.users[key]
	return entry != nil && entry.absent, pending
}

// match returns the first rule that matches principal, or nil.
func match(rules []exportfs.Principal, principal string) *exportfs.Principal {
	for i := range rules {
		// The pattern cannot be malformed, because exportfs.ParsePrincipal has checked it.
		if ok, _ := path.Match(rules[i].Pattern, principal); ok {
			return &rules[i]
		}
	}
	return nil
}

// lookupAccount returns the UID, the GID and the groups of a user, or nil if there is no such user.
// They are in one slice, in that order.
func lookupAccount(ctx context.Context, key query) ([]uint32, error) {
	args := []string{"--", "passwd", key.name}
	if key.alias != "" {
		args = append(args, key.alias)
	}
	out, err := run(ctx, exitGetentNotFound, "getent", args...)
	line, _, _ := strings.Cut(out, "\n")
	if err != nil || line == "" {
		return nil, err
	}

	// The line is "name:password:UID:GID:...". The padding turns missing fields into parse errors.
	fields := append(strings.Split(line, ":"), "", "", "")
	uid, uidErr := strconv.ParseUint(fields[2], 10, 32)
	gid, gidErr := strconv.ParseUint(fields[3], 10, 32)
	if uidErr != nil || gidErr != nil {
		return nil, fmt.Errorf("getent printed no IDs for the user %s", key.name)
	}

	out, err = run(ctx, exitNever, "id", "-G", "--", fields[0])
	if err != nil {
		return nil, err
	}
	groups, err := parseGroups(out)
	if err != nil {
		return nil, err
	}
	return append([]uint32{uint32(uid), uint32(gid)}, groups...), nil
}
