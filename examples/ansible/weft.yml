# Installs weft on the hosts of the group `weft`, and makes them one cluster. A second run changes nothing.
#
#     ansible-playbook -i inventory weft.yml -e weft_program=$PWD/target/package/weft
#
# Hosts that are also in the group `weft_workers` join as workers. Optional variables:
#
#     weft_options: {metrics: "127.0.0.1:9783"}     as for `weft config set`
#     weft_cluster_file: cluster.toml               for `weft apply`
#     weft_prefix: /opt                             as for `weft install`
#
# With --check, it shows which hosts would get the program or join. It skips the options and the cluster's file.
# It needs weft 0.7.0 or later. To return to an earlier one: weft upgrade --back
- name: Examine the hosts
  hosts: weft
  become: true
  gather_facts: false
  # A host that can't be reached could be the only member, and the others would create a second cluster.
  any_errors_fatal: true
  vars: &variables
    weft: "{{ weft_prefix | default('/usr/local') }}/bin/weft"
    # Keeps invitations out of temporary files.
    ansible_pipelining: true
  tasks:
    - name: Look for an earlier membership
      ansible.builtin.stat: &key
        path: /var/lib/weft/identity.key
        get_checksum: false
      register: weft_key

    - name: Choose the host that invites the others
      vars:
        administrators: "{{ groups.weft | reject('in', groups.weft_workers | default([])) | list }}"
        known: "{{ administrators | map('extract', hostvars) | selectattr('weft_key', 'defined') | list }}"
        members: "{{ known | selectattr('weft_key.stat.exists') | map(attribute='inventory_hostname') | list }}"
        # With --limit, the members can be among the hosts that were left out.
        left_out: "{{ administrators | reject('in', ansible_play_hosts) | list }}"
      ansible.builtin.set_fact:
        weft_inviter: "{{ (members + left_out + administrators) | first }}"

    - name: Avoid a second cluster
      when: inventory_hostname == weft_inviter and not weft_key.stat.exists
      block:
        - name: Look for workers of an earlier cluster
          ansible.builtin.stat: *key
          delegate_to: "{{ item }}"
          loop: "{{ groups.weft_workers | default([]) }}"
          register: weft_worker_keys

        - name: Stop if there are any
          vars:
            workers: "{{ weft_worker_keys.results | selectattr('stat.exists') | map(attribute='item') | join(', ') }}"
          ansible.builtin.fail:
            msg: >-
              These workers are in a cluster, but no administrator is: {{ workers }}. Restore the backup of an administrator
              with `weft restore`. For a new cluster, run `weft reset` on the workers.
          when: workers | length > 0

    # Only a running daemon can be upgraded with a way back. If it does not start, the new program gets a try.
    - name: Start the members
      ansible.builtin.service: &started
        name: weft
        state: started
      when: weft_key.stat.exists
      register: weft_service
      failed_when: false

    - name: Look for the program
      ansible.builtin.stat:
        path: "{{ weft }}"
        get_checksum: false
      register: weft_present

    # A second program would not replace the running daemon, and would first start at the next boot, without a check.
    - name: Avoid a second installation
      ansible.builtin.fail:
        msg: >-
          weft runs on this host, but is not installed as {{ weft }}. Set weft_prefix to that of its installation. If weft
          is from a package, upgrade the package instead.
      when: weft_service.state is defined and not weft_present.stat.exists

- name: Install the program, on one host after the other
  hosts: weft
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars: *variables
  tasks:
    - name: Create the program's directory
      ansible.builtin.command:
        cmd: "install -d {{ weft | dirname }}"
        creates: "{{ weft | dirname }}"

    - name: Compare the installed program
      ansible.builtin.copy:
        src: "{{ weft_program }}"
        dest: "{{ weft }}"
      check_mode: true
      register: weft_installed

    - name: Look for a daemon
      ansible.builtin.command: "{{ weft }} status --json"
      register: weft_status
      check_mode: false
      changed_when: false
      failed_when: false

    - name: Install or upgrade
      when: not ansible_check_mode
      vars:
        new: "{{ weft ~ '.next' if weft_installed.changed else weft }}"
      block:
        - name: Copy the program beside the installed one
          ansible.builtin.copy:
            src: "{{ weft_program }}"
            dest: "{{ new }}"
            mode: "0755"
          when: weft_installed.changed

        - name: Upgrade the daemon, or go back if that fails
          ansible.builtin.command: "{{ new }} upgrade --json --prefix {{ weft | dirname | dirname }}"
          when: weft_status.rc == 0
          register: weft_upgrade
          changed_when: weft_upgrade.rc == 0 and (weft_upgrade.stdout | from_json)[0].done == 'upgraded'

        - name: Install the service
          ansible.builtin.command: "{{ new }} install --prefix {{ weft | dirname | dirname }}"
          when: weft_status.rc != 0

        - name: Start the member
          ansible.builtin.service: *started
          when: weft_status.rc != 0 and weft_key.stat.exists

      always:
        - name: Remove the copy
          ansible.builtin.file:
            path: "{{ weft }}.next"
            state: absent

- name: Set up the cluster
  hosts: weft
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars: *variables
  tasks:
    - name: Show the hosts that would join
      ansible.builtin.debug:
        msg: "{{ inventory_hostname }} would be in the cluster of {{ weft_inviter }}"
      when: ansible_check_mode and not weft_key.stat.exists
      changed_when: true

    - name: End a check
      ansible.builtin.meta: end_play
      when: ansible_check_mode

    - name: Set the options
      ansible.builtin.command:
        argv: "{{ [weft, 'config', 'set', '--json', item.key, [item.value] | flatten | join(',')] }}"
      loop: "{{ weft_options | default({}) | dict2items }}"
      register: weft_option
      changed_when: weft_option.rc == 0 and (weft_option.stdout | from_json).changed
      throttle: 1

    - name: Create the cluster
      ansible.builtin.command: "{{ weft }} up"
      when: inventory_hostname == weft_inviter and not weft_key.stat.exists

    - name: Join the cluster
      when: inventory_hostname != weft_inviter and not weft_key.stat.exists
      block:
        - name: Get an invitation
          ansible.builtin.command: "{{ weft }} token --ttl 10m {{ '--worker' if 'weft_workers' in group_names else '' }}"
          delegate_to: "{{ weft_inviter }}"
          register: weft_token
          no_log: true

        - name: Use the invitation
          ansible.builtin.command:
            cmd: "{{ weft }} up --join -"
            stdin: "{{ weft_token.stdout }}"
          register: weft_join
          failed_when: false
          no_log: true

        - name: Show why joining failed
          ansible.builtin.fail:
            msg: "{{ weft_join.stderr }}"
          when: weft_join.rc != 0

    - name: Apply the networks, services, names and rules
      ansible.builtin.command:
        cmd: "{{ weft }} apply --json -"
        stdin: "{{ lookup('file', weft_cluster_file) }}"
      when: weft_cluster_file is defined and inventory_hostname == weft_inviter
      register: weft_apply
      changed_when: weft_apply.rc == 0 and (weft_apply.stdout | from_json).changes | length > 0
