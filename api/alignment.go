package api

import (
	"context"
	"net/http"
)

// An AlignmentResult tells a mail server what to do with a tenant's message.
type AlignmentResult string

// The values of [AlignmentResult].
const (
	AlignmentOwn             AlignmentResult = "own"
	AlignmentUnknown         AlignmentResult = "unknown"
	AlignmentForeignFrom     AlignmentResult = "foreign_from"
	AlignmentForeignMailFrom AlignmentResult = "foreign_mail_from"
)

// Alignment is the reply to GET /v1/alignment.
type Alignment struct {
	Result AlignmentResult `json:"result" enum:"own,unknown,foreign_from,foreign_mail_from" doc:"own: the tenant has added the From: domain, so send the message only with a signature. unknown: no domain here signs it, so send it unsigned. foreign_from, foreign_mail_from: that domain aligns with one that the tenant may not use, so reject the message."`
}

// CheckAlignment asks whether tenant may send a message with the given domains in From: and in
// MAIL FROM. mailFrom is empty for the null sender.
func (c *Client) CheckAlignment(ctx context.Context, tenant, from, mailFrom string) (Alignment, error) {
	one := newCall(http.MethodGet, v1("alignment"))
	one.query.Set("from", from)
	if tenant != "" {
		one.query.Set("tenant", tenant)
	}
	if mailFrom != "" {
		one.query.Set("mail_from", mailFrom)
	}
	return finish[Alignment](ctx, c, one, nil)
}
