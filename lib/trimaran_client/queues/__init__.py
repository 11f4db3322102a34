"""Queues of values, and work queues.

oldest.py          finds the oldest value of a plain queue
idle_line.py       keeps most idle consumers from waking
queued_values.py   takes the first value of a queue, or puts it back
queue.py           a queue
priority_queue.py  a queue with priorities
job_keys.py        where a work queue keeps its jobs
enqueuing.py       adds a job exactly once
front.py           reads the first jobs of a queue
crowd.py           does that beside many running jobs
candidates.py      passes the free jobs on to the next take
stats.py           counts its jobs
stored_job.py      the writes that finish or move a job
finding.py         finds a job by its ID
inner_job.py       a job that a consumer holds, and how its delivery ends
job.py             what programs see of it
delivery.py        waits for the next job, and claims it
consumer.py        passes each job to a function
work_queue.py      delivers each job at least once
"""
