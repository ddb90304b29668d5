package cli

type confirmMissingRecordsCmd struct{}

func (confirmMissingRecordsCmd) Help() string {
	return `If the records of many customers disappear within an hour, authd suspects its own resolvers. It waits for six hours
before it calls these domains degraded or lost. After this command, it does not wait.

    authd domain gone
`
}

func (c *confirmMissingRecordsCmd) Run(s *session) error {
	result, err := s.api.ConfirmMissingRecords(s.Ctx)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(result, "authd believes now that the records of %s are gone", pluralize(result.Domains, "domain"))
}
