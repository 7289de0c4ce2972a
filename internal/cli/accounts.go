package cli

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

// namesTimeout is how long a list waits for the names of its users, which it can do without.
const namesTimeout = 2 * time.Second

// ownerID is a Unix user or group. Its kind is api.OwnerUser or api.OwnerGroup.
type ownerID struct{ kind, id string }

func unixUser(id uint32) ownerID  { return ownerID{kind: api.OwnerUser, id: formatID(id)} }
func unixGroup(id uint32) ownerID { return ownerID{kind: api.OwnerGroup, id: formatID(id)} }

func formatID(id uint32) string { return strconv.FormatUint(uint64(id), 10) }

func isID(text string) bool {
	_, err := strconv.ParseUint(text, 10, 32)
	return err == nil
}

// ownerNames has the names that a node knows for some owners.
type ownerNames map[ownerID]string

// suffix returns an owner's name in parentheses, to follow its ID, or "" if it has none.
func (n ownerNames) suffix(o ownerID) string {
	if n[o] == "" {
		return ""
	}
	return " (" + printable(n[o]) + ")"
}

// nameOrID returns an owner as ls(1) shows it.
func (n ownerNames) nameOrID(o ownerID) string {
	if n[o] == "" {
		return o.id
	}
	return printable(n[o])
}

// accountOptions asks for the first owners of a list that a request has room for.
func accountOptions(owners []ownerID) (options api.AccountOptions) {
	asked := map[ownerID]bool{}
	for _, one := range owners {
		if asked[one] || len(asked) == api.MaxAccounts {
			continue
		}

		asked[one] = true
		if one.kind == api.OwnerGroup {
			options.Groups = append(options.Groups, one.id)
		} else {
			options.Users = append(options.Users, one.id)
		}
	}
	return options
}

// ownerNames asks the node for the names of owners, unless the output is JSON. It skips those whose
// ID is no number, such as administrators. After any failure, there are no names.
func (o *options) ownerNames(ctx context.Context, owners []ownerID) ownerNames {
	owners = slices.DeleteFunc(slices.Clone(owners), func(one ownerID) bool { return !isID(one.id) })
	if o.json() || len(owners) == 0 {
		return nil
	}
	c, err := o.client()
	if err != nil {
		return nil
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(ctx, namesTimeout)
	defer cancel()
	accounts, _ := c.Accounts(ctx, accountOptions(owners))

	names := ownerNames{}
	for _, account := range accounts {
		names[ownerID{kind: account.Kind, id: formatID(account.ID)}] = account.Name
	}
	return names
}

// idOf returns the ID of the user or the group that the node knows by a name, or "" if there is
// none.
func (o *options) idOf(cmd *cobra.Command, kind, name string) (string, error) {
	accounts, err := query(cmd, o, func(c *client.Client, ctx context.Context) ([]api.Account, error) {
		return c.Accounts(ctx, accountOptions([]ownerID{{kind: kind, id: name}}))
	})
	if len(accounts) == 0 {
		return "", err
	}
	return formatID(accounts[0].ID), nil
}

// nameUsers adds the names of the users to their rows.
func (o *options) nameUsers(ctx context.Context, top *api.Top) {
	var users []ownerID
	for _, row := range top.Users {
		users = append(users, ownerID{kind: api.OwnerUser, id: strings.TrimPrefix(row.Name, api.UIDPrefix)})
	}

	names := o.ownerNames(ctx, users)
	for i, user := range users {
		top.Users[i].Name += names.suffix(user)
	}
}

// userOf returns the user of a record of the audit log.
func userOf(record *api.AuditRecord) ownerID {
	if record == nil || record.Principal != "" || record.Client == "" {
		return ownerID{}
	}
	return ownerID{kind: api.OwnerUser, id: record.User}
}
