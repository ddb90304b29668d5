package listen

// What the tests outside this package see of its inside.
const (
	FrameSize  = frameSize
	StreamSize = streamSize
)

var ListenLocal = listenLocal
