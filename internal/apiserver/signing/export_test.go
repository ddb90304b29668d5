package signing

// What the tests outside this package see of its inside.
const (
	FeedPath  = feedPath
	KeysDay   = keysDay
	UsualKeys = usualKeys
	WalkEvent = walkEvent
)
