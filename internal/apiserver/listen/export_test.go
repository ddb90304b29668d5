package listen

// What the tests outside this package see of its inside.
const (
	MaxFrameSize    = maxFrameSize
	MaxStreamBuffer = maxStreamBuffer
)

var ListenLocal = listenLocal
