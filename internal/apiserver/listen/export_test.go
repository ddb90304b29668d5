package listen

// These are exported for the tests in package listen_test.
const (
	MaxFrameSize    = maxFrameSize
	MaxStreamBuffer = maxStreamBuffer
)

var ListenLocal = listenLocal
