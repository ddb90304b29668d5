package reports

// What the tests outside this package see of its inside.
const MessageContentType = messageContentType

var ReportedDomains = reportedDomains
