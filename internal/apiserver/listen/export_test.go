package listen

// These are exported for the tests in package listen_test.
const (
	MaxHTTP2FrameSize    = maxHTTP2FrameSize
	MaxHTTP2StreamBuffer = maxHTTP2StreamBuffer
)

var ListenUnixSocket = listenUnixSocket
