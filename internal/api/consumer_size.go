package api

// VariableBytes returns the approximate memory of the parts of a configuration that can be long.
func (c *ConsumerConfig) VariableBytes() int64 {
	const element = 16 // a string header or a duration
	n := len(c.Name) + len(c.Description) + len(c.FilterSubject) + len(c.DeliverSubject) + len(c.DeliverGroup) +
		len(c.SampleFrequency) + element*len(c.BackOff)
	for _, list := range [...][]string{c.FilterSubjects, c.Readable, c.PriorityGroups} {
		for _, text := range list {
			n += element + len(text)
		}
	}
	for key, value := range c.Metadata { // order: a sum
		n += 2*element + len(key) + len(value)
	}
	return int64(n)
}
