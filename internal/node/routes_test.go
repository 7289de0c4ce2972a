package node

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/memory"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/server/leader"
)

// routes holds all routes of a node. Their backends are nil, so a request that reaches one panics.
var routes = func() []apiserver.Route {
	n := &Node{
		id:      new(identity.Identity),
		memory:  new(memory.Plan),
		local:   new(config.Local),
		leaders: new(leader.Router),
	}
	n.features = n.listFeatures()
	return n.routes()
}()

const (
	reached      = 0 // the status of a request that reached the backend
	commandRoute = "POST " + peerapi.Prefix + "/commands"
)

// send returns the HTTP status of a request for a route's pattern, or reached if the handler
// panics.
func send(routes []apiserver.Route, from apiserver.Caller, pattern, body string) (code int) {
	defer func() { _ = recover() }()

	method, path, _ := strings.Cut(pattern, " ")
	path = strings.NewReplacer("{", "", "}", "").Replace(path)
	ctx := apiserver.WithCaller(context.Background(), from)
	request := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body))
	request.Header.Set(api.HeaderBy, "root")

	response := httptest.NewRecorder()
	apiserver.Handler(routes).ServeHTTP(response, request)
	return response.Code
}

func check(t *testing.T, from apiserver.Caller, pattern, body string, want int) {
	t.Helper()
	if got := send(routes, from, pattern, body); got != want {
		t.Errorf("%s: %s %.80s: status %d, want %d", from.Party, pattern, body, got, want)
	}
}

// checkCommands checks that every command is refused, both alone and hidden behind the only command
// that a witness may send.
func checkCommands(t *testing.T, from apiserver.Caller) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[cluster.Command]()) {
		if field.Type.Kind() != reflect.Pointer {
			continue
		}

		for _, cmd := range []cluster.Command{{}, {ReportNode: &cluster.ReportNode{Number: 3}}} {
			zero := reflect.New(field.Type.Elem())
			reflect.ValueOf(&cmd).Elem().FieldByIndex(field.Index).Set(zero)
			body, err := json.Marshal(cmd)
			if err != nil {
				t.Fatal(err)
			}
			check(t, from, commandRoute, string(body), http.StatusForbidden)
		}
	}
}

// TestWitnessCallsEverything has a witness call every route and send every command.
func TestWitnessCallsEverything(t *testing.T) {
	witness := apiserver.Caller{Name: "node 3", Node: 3, Party: cluster.PartyWitness}
	for _, route := range routes {
		want := http.StatusForbidden
		allowed := []string{api.OpStatus.Pattern, peerapi.OpRenew.Pattern, peerapi.OpProgress.Pattern}
		if slices.Contains(allowed, route.Pattern) {
			want = reached
		}
		check(t, witness, route.Pattern, "", want)
	}

	checkCommands(t, witness)
	check(t, witness, commandRoute, `{"report_node":{"number":3}}`, reached)
	check(t, witness, commandRoute, `{"report_node":{"number":1}}`, http.StatusForbidden)
	oversized := `{"report_node":{"number":3,"release":"` + strings.Repeat("x", 20_000) + `"}}`
	check(t, witness, commandRoute, oversized, http.StatusBadRequest)

	// The request claims to be by root, which must not be believed of a witness.
	var name string
	op := api.Declare[api.None, api.None]("GET /", right.Status)
	recordCaller := apiserver.Handle(op, func(ctx context.Context, none api.None) (api.None, error) {
		name = apiserver.CallerOf(ctx).Name
		return none, nil
	})
	send([]apiserver.Route{recordCaller}, witness, "GET /", "")
	if name != witness.Name {
		t.Errorf("a witness passes for %q, want %q", name, witness.Name)
	}
}

// TestCertificatesStayPublic checks that an administrator cannot bypass the safety checks through
// the internal routes, and that a reader can only read.
func TestCertificatesStayPublic(t *testing.T) {
	admin := apiserver.Caller{Party: cluster.PartyAdmin}
	reader := apiserver.Caller{Party: cluster.PartyReader}
	for _, route := range routes {
		internal := strings.Contains(route.Pattern, peerapi.Prefix)
		if internal {
			check(t, admin, route.Pattern, "{}", http.StatusForbidden)
		}
		if internal || !strings.HasPrefix(route.Pattern, "GET ") {
			check(t, reader, route.Pattern, "{}", http.StatusForbidden)
		}
	}

	checkCommands(t, admin)
	check(t, apiserver.Caller{Party: cluster.PartyLocal}, commandRoute, `{"add_node":{}}`, http.StatusForbidden)
}

func TestEveryOperationHasARoute(t *testing.T) {
	for _, op := range api.Operations() {
		if !slices.ContainsFunc(routes, func(route apiserver.Route) bool { return route.Operation == op }) {
			t.Errorf("%s is declared, but nothing handles it", op.Pattern)
		}
	}
}
