package bucket

import (
	"context"
	"io"
	"net/http"

	"holdfast/internal/base/limit"
)

type (
	throttleKey struct{}
	// extendKey is the key of a function that restarts the timeout of an upload to S3.
	extendKey struct{}
)

// WithThrottle returns a context in which every Put keeps to a throttle's rate.
func WithThrottle(ctx context.Context, throttle *limit.Throttle) context.Context {
	return context.WithValue(ctx, throttleKey{}, throttle)
}

// throttleOf returns the context's throttle, or nil.
func throttleOf(ctx context.Context) *limit.Throttle {
	throttle, _ := ctx.Value(throttleKey{}).(*limit.Throttle)
	return throttle
}

// pacedTransport throttles uploads. The reader that the S3 library is given cannot do that, because
// it is also read for the checksum.
type pacedTransport struct{ inner http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t pacedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	ctx := request.Context()
	extend, isUpload := ctx.Value(extendKey{}).(func())
	if !isUpload || request.ContentLength <= 0 {
		return t.inner.RoundTrip(request)
	}

	paced := request.Clone(ctx)
	paced.Body = &pacedBody{ReadCloser: request.Body, ctx: ctx, left: request.ContentLength, extend: extend}
	return t.inner.RoundTrip(paced)
}

// pacedBody is the body of a throttled upload.
type pacedBody struct {
	io.ReadCloser
	ctx    context.Context
	left   int64 // the bytes that have not been read
	extend func()
}

func (b *pacedBody) Read(buf []byte) (int, error) {
	if b.left == 0 {
		return 0, io.EOF
	}

	granted, limited, err := throttleOf(b.ctx).Take(b.ctx, int(min(int64(len(buf)), b.left)))
	if err != nil {
		return 0, err
	}
	if limited {
		b.extend()
	}

	count, err := b.ReadCloser.Read(buf[:granted])
	b.left -= int64(count)
	return count, err
}
