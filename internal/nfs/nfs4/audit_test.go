package nfs4

import (
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

func TestAccessWithoutOpenIsAudited(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	file := c.create("secret", "text")
	s.setExports(volume.ExportSpec{Path: "/data", Mode: 0o777, Traits: exportfs.Traits{Audit: exportfs.AuditOpens}})
	stored, _ := s.v.AuditPosition()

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
			t.Errorf("%s: the leader gets the records %+v", name, s.audited)
		}
	}

	if now, _ := s.v.AuditPosition(); now != stored {
		t.Errorf("apply has stored %d records that release 1.0 does not", now-stored)
	}
}
