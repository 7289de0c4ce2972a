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
			t.Errorf("%s: got the error %v, want success: %v", text, err, ok)
		}
	}
}

// TestReportOfANewerRelease checks that only a report may have unknown keys. Refusing one would
// let the leases of failover groups expire during an upgrade.
func TestReportOfANewerRelease(t *testing.T) {
	ordinary := api.Declare[api.None, api.None]("POST /", "")
	report := api.Declare[api.None, api.None]("POST /", "", api.Report)

	for _, op := range []api.Op[api.None, api.None]{ordinary, report} {
		err := decode(op.Operation, httptest.NewRequest("POST", "/", strings.NewReader(`{"new": 1}`)), new(api.None))
		if (err == nil) != op.Is(api.Report) {
			t.Errorf("decoding an unknown key: got the error %v, want success: %v", err, op.Is(api.Report))
		}
	}
}
