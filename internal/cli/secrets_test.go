package cli

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
)

func TestLinkFromRelease10(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), api.UserOwner) {
			http.Error(w, `{"error":"unknown role"}`, http.StatusBadRequest)
			return
		}
		fmt.Fprint(w, `{"url":"link"}`)
	}))
	defer node.Close()
	old := (*client.Client)(api.NewConn("the node", "" /* by */, func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", node.Listener.Addr().String())
	}))
	defer old.Close()

	if link, err := createLink(t.Context(), old, "" /* role */); err != nil || link.URL != "link" {
		t.Errorf("the default role: got %+v, %v; want a link", link, err)
	}
	if link, err := createLink(t.Context(), old, api.UserOwner); err == nil {
		t.Errorf("an explicit owner: got %+v, want the node's refusal", link)
	}
}
