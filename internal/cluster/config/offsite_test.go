package config

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

const offsiteVolume = `volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    exports:
      - {path: /data, clients: [{match: 10.0.0.0/24}]}
`

//nolint:lll // the long lines are embedded text, not code
func TestOffsiteRoundTrip(t *testing.T) {
	s, err := ParseSpec("f", []byte(offsiteVolume+`    backups:
      - name: nightly
        repository: {location: "s3://backups/main", endpoint: "https://minio:9000", region: eu, credentials_file: minio, key_file: main.key}
        exports: [/data]
        every: 12h
        at: "02:30"
        max_age: 30h
        keep: {last: 1, daily: 2, weekly: 3, monthly: 4}
    mirrors:
      - {export: /data, accept: lyon, to: [a, "b:7000"], certificate_file: lyon.pem, to_volume: v, to_export: /x, every: 1m, max_lag: 1h}
`))
	if err != nil {
		t.Fatal(err)
	}

	again, err := ParseSpec("f", s.YAML())
	if err != nil || !cmp.Equal(s.Volumes[0].Backups, again.Volumes[0].Backups) ||
		!cmp.Equal(s.Volumes[0].Mirrors, again.Volumes[0].Mirrors) {
		t.Errorf("got other backups or mirrors (error %v), want the same after parsing:\n%s", err, s.YAML())
	}

	next := s.Clone()
	next.Volumes[0].Backups[0].Keep.Monthly = 0
	next.Volumes[0].Mirrors[0].To[0] = "c"
	got := Diff(s, next)
	if len(got) != 2 || got[0].Danger != "older backups will be deleted" ||
		got[1].Key != "volumes[main].mirrors[/data].to" {
		t.Errorf("the changes are %v, want a warning about older backups, and the mirror's destination", got)
	}
}

func TestOffsiteErrors(t *testing.T) {
	for text, want := range map[string]string{
		`backups: [{name: a}]`:                                                    "repository",
		`backups: [{name: a, repository: {location: here}}]`:                      "absolute path",
		`backups: [{name: a, repository: {location: "s3:///p"}}]`:                 "s3://BUCKET",
		`backups: [{name: a, repository: {location: /b, key_file: /etc/shadow}}]`: "without the directory",
		`backups: [{name: a, repository: {location: /b, key: hunter2}}]`:          "put it in a file",
		`backups: [{name: a, repository: {location: /b, region: eu}}]`:            "only to a location in S3",

		`backups: [{name: a, repository: {location: "s3://b", ` +
			`endpoint: "https://u:hunter2@h"}}]`: "only a scheme and a host",

		`backups: [{name: a, repository: {location: /b}}, {name: b, repository: {location: /b/}}]`: "the location",

		`backups: [{name: a, repository: {location: /b}, exports: [/none]}]`: "does not export",
		`backups: [{name: a, repository: {location: /b}, at: noon}]`:         "time of day",
		`backups: [{name: a, repository: {location: /b}, every: 1s}]`:        "too small",
		`backups: [{name: a, repository: {location: /b}, max_age: 1h}]`:      "always raise",
		`backups: [{name: a, repository: {location: /b}, lock: 48h}]`:        "needs a location in S3",

		`backups: [{name: a, repository: {location: "s3://b"}, lock: 24h}]`: "longer than the interval",

		`backups: [{name: a, repository: {location: "s3://b", as_of: "2026-03-01T12:00:00Z"}}]`: "write to the past",
		`backups: [{name: a, repository: {location: "s3://b", as_of: today}}]`:                  "with its zone",

		`mirrors: [{export: /data}]`:                                        "or both",
		`mirrors: [{export: /data, to: [a]}]`:                               "together",
		`mirrors: [{export: /data, accept: a}, {export: /data, accept: b}]`: "the export",
	} {
		if _, err := ParseSpec("f", []byte(offsiteVolume+"    "+text)); !errorMatches(err, want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
