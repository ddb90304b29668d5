package cli

type confirmMissingRecordsCmd struct{}

func (confirmMissingRecordsCmd) Help() string {
	return `If many customers' records disappear within an hour, authd suspects a fault in its own resolvers,
and waits six hours before it marks those domains as degraded or lost. This command ends the wait.

    authd domain confirm-missing
`
}

func (c *confirmMissingRecordsCmd) Run(s *session) error {
	result, err := s.api.ConfirmMissingRecords(s.Ctx)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(result, "confirmed that the records of %s are missing", pluralize(result.AffectedDomains, "domain"))
}
