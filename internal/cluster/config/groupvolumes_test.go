package config

import (
	"fmt"
	"testing"
)

func TestGroupVolumes(t *testing.T) {
	const (
		file = "volumes: [{name: v, group: g, address: {kind: ip, ip: 10.0.0.50/24}, exports: []%s}]\n" +
			"groups: [{name: g, resources: %s}]\n"
		mount = "{mount: {device: /dev/sdb, at: /srv}}"
		right = "[" + mount + ", {volumes: /srv/h}]"
	)

	for _, c := range []struct{ volume, resources, want string }{
		{"", right, ""},
		{", copies: 3", right, "has a single copy"},
		{", prefer: [a]", right, "configure the group"},
		{"", right + ", storage: shared", "must be exclusive"},
		{"", "[{volumes: /srv/h}, " + mount + "]", "would not move"},
		{"", "[" + mount + ", {volumes: /srv2/h}]", "would not move"},
		{"", "[" + mount + ", {volumes: /srv}]", "would not move"},
		{"", "[" + mount + ", {volumes: /srv/../etc}]", "not the absolute path"},
		{"", "[" + mount + ", {volumes: /srv/a}, {volumes: /srv/b}]", "only one volumes directory"},
	} {
		spec, err := ParseSpec("f", fmt.Appendf(nil, file, c.volume, c.resources))
		if err == nil {
			err = spec.Validate()
		}
		if !errorMatches(err, c.want) {
			t.Errorf("volume %q with the resources %s: got %v, want %q", c.volume, c.resources, err, c.want)
		}
	}
}
