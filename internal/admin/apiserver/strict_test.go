package apiserver

import (
	"testing"

	"holdfast/client/api"
)

func TestUnmarshalStrict(t *testing.T) {
	for text, ok := range map[string]bool{
		`{"spec": {"name": "v", "exports": [{"path": "/a", "clients": [{"match": "*"}]}]}}`: true,
		`{"spec": {"name": "v"}, "forced": true}`:                                           false,
		`{"spec": {"name": "v", "export": []}}`:                                             false,
		`{"spec": {"name": "v", "exports": [{"path": "/a", "user": 5}]}}`:                   false,
		`{"spec": {"name": {"a": 1}}}`:                                                      false,
	} {
		if err := UnmarshalStrict([]byte(text), new(api.VolumeRequest)); (err == nil) != ok {
			t.Errorf("%s: %v", text, err)
		}
	}
}
