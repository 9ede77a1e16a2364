# Installs weft on the hosts of the group `weft`, and makes them one cluster. A second run changes nothing.
#
#     ansible-playbook -i inventory weft.yml -e weft_program=$PWD/target/package/weft
#
# Hosts that are also in the group `weft_workers` join as workers. Optional variables:
#
#     weft_options: {metrics: "127.0.0.1:9783"}     as for `weft config set`
#     weft_cluster_file: cluster.toml               for `weft apply`
- name: Set up weft
  hosts: weft
  become: true
  gather_facts: false
  # A host that can't be reached could be the only member, and the others would create a second cluster.
  any_errors_fatal: true
  vars:
    weft: "{{ weft_prefix | default('/usr/local') }}/bin/weft"
    # Keeps invitations out of temporary files.
    ansible_pipelining: true
  tasks:
    - name: Copy the program
      ansible.builtin.copy:
        src: "{{ weft_program }}"
        dest: "{{ weft }}"
        mode: "0755"

    - name: Look for a daemon
      ansible.builtin.command: "{{ weft }} status --json"
      register: weft_status
      changed_when: false
      failed_when: false

    # An earlier run may have stopped after the copy.
    - name: Check whether the daemon runs this program
      vars:
        pid: "{{ (weft_status.stdout | from_json).pid if weft_status.rc == 0 else 0 }}"
      ansible.builtin.command: "test /proc/{{ pid }}/exe -ef {{ weft }}"
      register: weft_current
      changed_when: false
      failed_when: false

    - name: Look for an earlier membership
      ansible.builtin.stat:
        path: /var/lib/weft/identity.key
        get_checksum: false
      register: weft_key

    - name: Install the service
      ansible.builtin.command: "{{ weft }} install --prefix {{ weft | dirname | dirname }}"
      when: weft_current.rc != 0

    - name: Start the members
      ansible.builtin.service:
        name: weft
        state: started
      when: weft_key.stat.exists

    - name: Switch to the new program
      ansible.builtin.command: "{{ weft }} restart"
      when: weft_current.rc != 0 and weft_key.stat.exists
      throttle: 1

    - name: Set the options
      ansible.builtin.command:
        argv: "{{ [weft, 'config', 'set', '--json', item.key, [item.value] | flatten | join(',')] }}"
      loop: "{{ weft_options | default({}) | dict2items }}"
      register: weft_option
      changed_when: weft_option.rc == 0 and (weft_option.stdout | from_json).changed
      throttle: 1

    - name: Choose the host that invites the others
      vars:
        administrators: "{{ groups.weft | reject('in', groups.weft_workers | default([])) | list }}"
        known: "{{ administrators | map('extract', hostvars) | selectattr('weft_key', 'defined') | list }}"
        members: "{{ known | selectattr('weft_key.stat.exists') | map(attribute='inventory_hostname') | list }}"
        # With --limit, the members can be among the hosts that were left out.
        left_out: "{{ administrators | reject('in', ansible_play_hosts) | list }}"
      ansible.builtin.set_fact:
        weft_inviter: "{{ (members + left_out + administrators) | first }}"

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
