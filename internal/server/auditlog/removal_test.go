package auditlog

import (
	"testing"

	"holdfast/client/api"
)

func TestLastRemoval(t *testing.T) {
	record := func(user, op, path, to string) api.AuditRecord {
		return api.AuditRecord{User: user, Op: op, Path: path, To: to, Result: "ok", Inode: uint64(len(path))}
	}
	remove := record("remover", "remove", "/x/d/f", "")
	moveDir := record("mover", "rename", "/x/d", "/x/e")
	rollback := record("admin", "admin", "/x", "")
	rollback.Replaces = true
	refused := remove
	refused.Result = "ACCESS"

	for name, test := range map[string]struct {
		records []api.AuditRecord
		want    string
	}{
		"removed":                 {[]api.AuditRecord{remove}, "remover"},
		"refused":                 {[]api.AuditRecord{refused}, ""},
		"renamed":                 {[]api.AuditRecord{record("renamer", "rename", "/x/d/f", "/x/g")}, "renamer"},
		"removed before the move": {[]api.AuditRecord{remove, moveDir}, "remover"},
		"created again":           {[]api.AuditRecord{remove, record("", "create", "/x/d/f", ""), moveDir}, "mover"},
		"moved back":              {[]api.AuditRecord{moveDir, record("", "rename", "/x/e", "/x/d")}, ""},
		"rolled back":             {[]api.AuditRecord{rollback}, "admin"},
		"only something below":    {[]api.AuditRecord{record("other", "remove", "/x/d/f/g", "")}, ""},
	} {
		got := ""
		if removal, _ := lastRemoval(test.records, "/x/d/f", true /* exists */); removal != nil {
			got = removal.User
		}
		if got != test.want {
			t.Errorf("%s: got the user %q, want %q", name, got, test.want)
		}
	}
}
