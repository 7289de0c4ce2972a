package volumeserver

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/export"
	"holdfast/internal/wire/exportfs"
)

// specOf returns a volume that delegates all files. Each export is "PATH CLIENT:OPTIONS...".
func specOf(exports ...string) *config.VolumeSpec {
	spec := &config.VolumeSpec{Delegations: config.DelegationsRead}
	for _, line := range exports {
		fields := strings.Fields(line)
		added := config.NewExport(fields[0])
		for _, entry := range fields[1:] {
			match, options, _ := strings.Cut(entry, ":")
			added.Clients = append(added.Clients, config.Client{Match: match, Options: strings.Split(options, ",")})
		}
		spec.Exports = append(spec.Exports, added)
	}
	return spec
}

func TestStricterExportHasNoDelegationsDuringUpgrade(t *testing.T) {
	const data, other = "/data 10.0.0.0/24:rw", "/other 10.0.0.0/24:rw"
	for _, tc := range []struct {
		name    string
		exports []string
		recalls bool
	}{
		{"no change", []string{data}, false},
		{"read-only", []string{"/data 10.0.0.0/24:ro"}, false},
		{"another client", []string{data + " 10.0.1.7:ro"}, false},
		{"an export beside it", []string{data, "/database 10.0.0.7:rw,sec=krb5"}, false},
		{"Kerberos", []string{data + ",sec=krb5p"}, true},
		{"TLS", []string{data + ",xprtsec=tls"}, true},
		{"squashing", []string{data + ",all_squash"}, true},
		{"another anonymous user", []string{data + ",anonuid=900"}, true},
		{"a stricter entry for one client", []string{data + " 10.0.0.7:rw,all_squash"}, true},
		{"a nested export", []string{data, "/data/team/private 10.0.0.7:rw"}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rights := &access{
					environment: environment{spec: new(atomic.Pointer[config.VolumeSpec])},
					exports:     export.NewTable(nil),
				}
				set := func(exports []string) {
					t.Helper()
					spec := specOf(append([]string{other}, exports...)...)
					rights.spec.Store(spec)
					if err := rights.setExports(spec, clusterversion.DelegationTerms-1); err != nil {
						t.Fatal(err)
					}
				}
				check := func(when, path string, want bool) {
					t.Helper()
					if got := rights.delegates(exportfs.ID(path)); got != want {
						t.Errorf("%s, %s has delegations: got %t, want %t", when, path, got, want)
					}
				}

				set([]string{data})
				check("at first", "/data", true)

				set(tc.exports)
				check("after the change", "/data", !tc.recalls)
				check("after the change", "/other", true)

				time.Sleep(restrictionTime / 2)
				set(tc.exports)
				check("after an unrelated change", "/data", !tc.recalls)

				time.Sleep(restrictionTime / 2)
				check("in the end", "/data", true)
			})
		})
	}
}
