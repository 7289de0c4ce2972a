package nfs4

import (
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

func TestAccessWithoutOpenIsAudited(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	file := c.create("secret", "text")
	s.setExports(schema.ExportSpec{Path: "/data", Mode: 0o777, Traits: exportfs.Traits{Audit: exportfs.AuditOpens}})
	stored, _ := s.volume.AuditPosition()

	var anonymous nfsv4.Stateid4
	for name, ops := range map[string][]nfsv4.NfsArgop4{
		"read":        {putfh(file), read(anonymous, 1, 3)},
		"logged read": {putfh(file), read(anonymous, 1, 3), setattr(anonymous, nfsv4.Fattr4{})},
		"write":       {putfh(file), write(anonymous, 1, "x")},
		"truncation":  {putfh(file), setattr(anonymous, sizeAttr(2))},
	} {
		s.audited = nil
		c.ok(ops...)
		if len(s.audited) != 1 || !s.audited[0].Implied {
			t.Errorf("%s: the leader gets the records %+v, want one implied record", name, s.audited)
		}
	}

	if now, _ := s.volume.AuditPosition(); now != stored {
		t.Errorf("apply has stored %d records, want none, as in release 1.0", now-stored)
	}
}

// A batch is limited, and has the paths of its time although the rename is in a later one.
func TestAuditPathsInABacklog(t *testing.T) {
	const changes = 5000
	s := newServer(t)
	s.setExports(schema.ExportSpec{Path: "/data", Mode: 0o777, Traits: exportfs.Traits{Audit: exportfs.AuditChanges}})
	c := s.newClient("a")
	file := c.create("before", "text")
	created, _ := s.volume.AuditPosition()

	for i := range uint32(changes) {
		c.ok(putfh(file), setattr(nfsv4.Stateid4{}, modeAttr(0o600+i%2)))
	}
	c.ok(putfh(c.data()), savefh(), rename("before", "after"))

	paths := map[string]int{}
	count := func(r *locate.Audited) { paths[r.Path]++ }
	if err := s.volume.AuditTrail(new(locate.Finder), created, func() bool { return true }, count); err != nil {
		t.Fatal(err)
	}
	if got := paths["/data/before"]; got == 0 || got >= changes || len(paths) != 1 {
		t.Errorf("the first batch has the paths %v, want only /data/before, fewer than %d times", paths, changes)
	}
}
