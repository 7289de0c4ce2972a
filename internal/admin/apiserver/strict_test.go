package apiserver

import (
	"net/http/httptest"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/strictjson"
)

func TestUnmarshalStrict(t *testing.T) {
	for text, ok := range map[string]bool{
		`{"spec": {"name": "v", "exports": [{"path": "/a", "clients": [{"match": "*"}]}]}}`: true,
		`{"spec": {"name": "v"}, "forced": true}`:                                           false,
		`{"spec": {"name": "v", "export": []}}`:                                             false,
		`{"spec": {"name": "v", "exports": [{"path": "/a", "user": 5}]}}`:                   false,
		`{"spec": {"name": {"a": 1}}}`:                                                      false,
	} {
		if err := strictjson.Unmarshal([]byte(text), new(api.VolumeRequest)); (err == nil) != ok {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// TestReportOfANewerRelease checks that only a report may have unknown keys. Refusing one would
// let the leases of failover groups expire during an upgrade.
func TestReportOfANewerRelease(t *testing.T) {
	for _, op := range []api.Op[api.None, api.None]{api.Declare[api.None, api.None]("POST /", ""), api.Declare[api.None, api.None]("POST /", "", api.Report)} {
		err := decode(op.Operation, httptest.NewRequest("POST", "/", strings.NewReader(`{"new": 1}`)), new(api.None))
		if (err == nil) != op.Is(api.Report) {
			t.Errorf("report: %v, error: %v", op.Is(api.Report), err)
		}
	}
}
