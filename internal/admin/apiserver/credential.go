package apiserver

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// PassCredential adds the credential of the request that ctx belongs to, if any, to the header of a
// request that this node makes on its behalf. It is for api.Conn.Annotate.
func PassCredential(ctx context.Context, header http.Header) {
	credential := CallerOf(ctx).Credential
	if credential == (cluster.Credential{}) {
		return
	}

	encoded, _ := json.Marshal(credential) // strings and numbers can always be encoded
	header.Set(api.HeaderCredential, url.PathEscape(string(encoded)))
}

// passedCredential returns the credential that PassCredential has put into a header, or own if
// there is none.
func passedCredential(header http.Header, own cluster.Credential) (cluster.Credential, error) {
	escaped := header.Get(api.HeaderCredential)
	if escaped == "" {
		return own, nil
	}

	var passed cluster.Credential
	encoded, err := url.PathUnescape(escaped)
	if err == nil {
		err = json.Unmarshal([]byte(encoded), &passed)
	}
	if err != nil {
		return own, api.Errorf(http.StatusBadRequest, "read the header %s: %v", api.HeaderCredential, err)
	}

	passed, ok := passed.Via(own.Nodes[0])
	if !ok {
		return own, api.Errorf(http.StatusLoopDetected, "the request was forwarded too often: try again")
	}
	return passed, nil
}
