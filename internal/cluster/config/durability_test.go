package config

import "testing"

func TestDurability(t *testing.T) {
	for keys, problem := range map[string]string{
		"durability: memory":             "",
		"durability: memory, copies: 2":  "",
		"durability: disk, copies: 1":    "",
		"durability: memory, copies: 1":  "one copy",
		"durability: memory, nodes: [a]": "one copy",
		"durability: async":              "memory",
	} {
		text := "volumes: [{name: v, address: {kind: listen}, listen: '127.0.0.1:2049', exports: [], " + keys + "}]"
		_, err := ParseSpec("test.yaml", []byte(text))
		if !errorMatches(err, problem) {
			t.Errorf("%s: %v, want %q", keys, err, problem)
		}
	}
}
