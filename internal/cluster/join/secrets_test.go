package join

import (
	"testing"

	"holdfast/test/secrettest"
)

func TestSecretsAreNotPrinted(t *testing.T) {
	secrettest.WantHidden(t, &Request{Token: "SECRET"}, "SECRET")
	secrettest.WantHidden(t, &Response{ClusterKey: []byte("SECRET")}, "SECRET")
}
