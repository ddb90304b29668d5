package reports

// These are exported for the external tests.
const MessageContentType = messageContentType

var ReportedDomains = reportedDomains
