package config

import (
	"strconv"
	"strings"
	"testing"
)

// errorMatches reports whether err contains want, or is nil if want is empty.
func errorMatches(err error, want string) bool {
	if want == "" {
		return err == nil
	}
	return err != nil && strings.Contains(err.Error(), want)
}

// TestIneffectiveSettings checks that settings that could never take effect are rejected.
func TestIneffectiveSettings(t *testing.T) {
	clients := func(entries ...string) func(*VolumeSpec) {
		return func(v *VolumeSpec) {
			v.Exports[0].Clients = nil
			for _, e := range entries {
				match, option, _ := strings.Cut(e, " ")
				v.Exports[0].Clients = append(v.Exports[0].Clients, Client{Match: match, Options: []string{option}})
			}
		}
	}

	for _, tt := range []struct {
		name   string
		change func(*VolumeSpec)
		want   string
	}{
		{"a subnet before its network", clients("10.0.5.0/24 ro", "10.0.0.0/16 rw"), ""},
		{"a host after its network", clients("10.0.0.0/16 rw", "10.0.5.1 ro"), ""},
		{"a subnet with the same options", clients("10.0.0.0/16 rw", "10.0.5.0/24 rw"), ""},
		{"a subnet after its network", clients("10.0.0.0/16 rw", "10.0.5.0/24 ro"), "would never apply"},
		{"the same client twice", clients("* rw", "* ro"), "would never apply"},
		{
			"must_answer without a moving address",
			func(v *VolumeSpec) { v.MustAnswer = []string{"10.0.0.1"} },
			"requires a floating address",
		},
	} {
		v := VolumeSpec{
			Name:    "main",
			Reserve: MinReserve,
			Address: Address{Kind: AddressListen},
			Listen:  "10.0.0.11:2049",
			Exports: []Export{NewExport("/data")},
		}
		clients("* rw")(&v)
		tt.change(&v)
		v.Complete()

		err := (&Spec{Volumes: []VolumeSpec{v}}).Validate()
		if !errorMatches(err, tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

func TestExportTableLimits(t *testing.T) {
	exports := make([]Export, 16385)
	for i := range exports {
		exports[i].Path = "/" + strconv.Itoa(i)
	}

	if err := CheckExportTable(exports[1:]); err != nil {
		t.Error(err)
	}
	if err := CheckExportTable(exports); err == nil || !strings.Contains(err.Error(), "limit 16384") {
		t.Errorf("too many exports: got %v, want an error that names the limit 16384", err)
	}

	exports[0].Quota.Users = make([]OwnerLimit, maxOwnerLimits)
	exports[1].Quota.Groups = make([]OwnerLimit, 1)
	if err := CheckExportTable(exports[:2]); err == nil {
		t.Error("too many quotas were accepted")
	}
}
