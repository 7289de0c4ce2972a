package api

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"holdfast/internal/cluster/right"
)

// Op declares an operation whose options are an In and whose result is an Out.
type Op[In, Out any] struct{ *Operation }

// Operation is an Op without its static types.
type Operation struct {
	// Pattern is the method and the path, with at most one wildcard, as for http.ServeMux.
	Pattern         string
	Right           right.Right
	Options, Result reflect.Type
	traits          []Trait
}

// Stream is the result of an operation whose response is not JSON.
type Stream struct{}

// Trait is a property that only some operations have.
type Trait int

const (
	// Costly marks an operation that loads the disks. Callers that may only read are paced.
	Costly Trait = iota
	// Provisioning opens an operation to the provisioner of the volume in its path.
	Provisioning
	// Upload means that the request's body is a stream of any size, and its options are in the
	// query.
	Upload
	// Once means that a volume's next leader must not repeat what a failed one may have begun.
	Once
	// Prompt means that the operation waits only briefly for a volume to have a leader, because
	// people use it to find out what is wrong.
	Prompt
	// Report means that the request only carries information between processes of a cluster, so
	// the receiver ignores the keys that a newer release has added.
	Report
	// Newer means that a volume's leader does not know the operation if it runs release 1.0.
	Newer
	// WithoutMajority means that root on a node may use the operation although the node cannot
	// confirm that it has the cluster's current settings. Such an operation is needed to diagnose
	// or to recover a cluster, or a volume's own leader decides on it. One that only reads needs no
	// trait.
	WithoutMajority
)

// Declare declares an operation that is not part of the public API.
func Declare[In, Out any](pattern string, needs right.Right, traits ...Trait) Op[In, Out] {
	operation := &Operation{
		Pattern: pattern,
		Right:   needs,
		Options: reflect.TypeFor[In](),
		Result:  reflect.TypeFor[Out](),
		traits:  traits,
	}
	return Op[In, Out]{Operation: operation}
}

var operations []*Operation

// public declares an operation of the public API. The name and the comment of its variable become
// those of its client method and its OpenAPI entry.
func public[In, Out any](pattern string, needs right.Right, traits ...Trait) Op[In, Out] {
	op := Declare[In, Out](pattern, needs, traits...)
	operations = append(operations, op.Operation)
	return op
}

// Operations returns the operations of the public API.
func Operations() []*Operation { return slices.Clone(operations) }

// Is reports whether the operation has a trait.
func (op *Operation) Is(t Trait) bool { return slices.Contains(op.traits, t) }

// Wildcard returns the name of the pattern's wildcard, or "" if it has none.
func (op *Operation) Wildcard() string {
	_, rest, _ := strings.Cut(op.Pattern, "{")
	name, _, _ := strings.Cut(rest, "}")
	return name
}

// Reads reports whether the operation changes nothing.
func (op *Operation) Reads() bool { return strings.HasPrefix(op.Pattern, http.MethodGet+" ") }

// InQuery reports whether the options are in the URL's query rather than in a JSON body.
func (op *Operation) InQuery() bool {
	method, _, _ := strings.Cut(op.Pattern, " ")
	return method == http.MethodGet || method == http.MethodDelete || op.Is(Upload)
}

// target returns the method and the URL of a request. name replaces the wildcard.
func (op *Operation) target(name string, options any) (method, path string) {
	method, path, _ = strings.Cut(op.Pattern, " ")
	path = strings.Replace(path, "{"+op.Wildcard()+"}", url.PathEscape(name), 1)
	if op.InQuery() {
		path += encodeQuery(options)
	}
	return method, path
}

// Call runs the operation on a node. A refusal yields an *Error.
func (op Op[In, Out]) Call(ctx context.Context, conn *Conn, options In) (Out, error) {
	return op.CallNamed(ctx, conn, "" /* name */, options)
}

// CallNamed is like Call for a pattern with a wildcard, which name replaces.
func (op Op[In, Out]) CallNamed(ctx context.Context, conn *Conn, name string, options In) (result Out, err error) {
	err = conn.Call(ctx, op.Operation, name, options, &result)
	return result, err
}

// Open is like CallNamed for an Upload or a Stream. The caller must close the response.
func (op Op[In, Out]) Open(
	ctx context.Context, conn *Conn, name string, options In, body io.Reader,
) (io.ReadCloser, error) {
	method, path := op.target(name, options)
	return conn.Send(ctx, method, path, body)
}

// At returns a function that calls the operation on a node.
func (op Op[In, Out]) At(conn *Conn) func(context.Context, In) (Out, error) {
	return func(ctx context.Context, options In) (Out, error) { return op.Call(ctx, conn, options) }
}

// NamedAt is like At for a pattern with a wildcard.
func (op Op[In, Out]) NamedAt(conn *Conn) func(context.Context, string, In) (Out, error) {
	return func(ctx context.Context, name string, options In) (Out, error) {
		return op.CallNamed(ctx, conn, name, options)
	}
}
